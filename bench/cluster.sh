#!/usr/bin/env bash
# Compares three Breccia nodes with three servers each of MongoDB, etcd and Redis, which
# are taken from the PATH, or else installed from conda-forge into the cache.
#
#   bench/cluster.sh BINARY [--only mongodb,etcd,redis] [--small] [--help]
set -euo pipefail
here=$(dirname "$0")
. "$here/../tools/env.sh"

need() { # PROGRAM PACKAGE
  local prefix=$breccia_cache/peer-$1
  PATH=$PATH:$prefix/bin
  if command -v "$1" >/dev/null; then return; fi
  if ! command -v micromamba >/dev/null; then
    echo "this benchmark needs $1 on the PATH, or micromamba to install it" >&2
    exit 1
  fi
  micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$2" >&2
}

need mongod 'mongodb=8'
need etcd etcd
need redis-server 'redis-server=8'
exec "$here/python.sh" cluster_bench.py "$@"
