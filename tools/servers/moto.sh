#!/usr/bin/env bash
# Installs moto, the S3 server that the tests use, into the cache, unless it is already installed.
# With the argument `serve`, then starts it on a free loopback port, prints the port, and runs until
# standard input is closed.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

from=tools/servers/moto-requirements.txt
to=$breccia_cache/moto
mkdir -p "$breccia_cache"
(
  flock 9 # tests may start several servers at once
  if cmp -s "$from" "$to/installed.txt"; then exit; fi
  python3 -m venv --clear "$to"
  "$to/bin/pip" install --quiet --disable-pip-version-check --no-deps --no-compile --requirement "$from"
  cp "$from" "$to/installed.txt"
) 9>"$to.lock" >&2 </dev/null

[ "${1:-}" = serve ] || exit 0
# With fixed credentials, nothing in the server has a reason to ask a metadata service.
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
exec "$to/bin/python" -c '
import logging, os, sys, threading
from moto.server import create_backend_app
from werkzeug.serving import make_server

logging.getLogger("werkzeug").setLevel(logging.ERROR)
server = make_server("127.0.0.1", 0, create_backend_app("s3"), threaded=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
print(server.server_port, flush=True)
sys.stdin.read()
os._exit(0)
'
