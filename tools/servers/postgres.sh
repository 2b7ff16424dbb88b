# shellcheck shell=bash
# Scripts that compare Breccia with PostgreSQL source this file.

# need_postgres FOLDER: sets POSTGRES_BIN, unless it is set, to the programs of PostgreSQL 18 on the
# PATH. If there are none, installs them from conda-forge into the temporary FOLDER.
need_postgres() {
  if [ -n "${POSTGRES_BIN:-}" ]; then return; fi
  if [[ $(postgres --version 2>/dev/null) == *'(PostgreSQL) 18'* ]]; then
    POSTGRES_BIN=$(dirname "$(realpath "$(command -v postgres)")")
  elif command -v micromamba >/dev/null; then
    # PostgreSQL does not run as root, and other users cannot read root's cache.
    chmod 755 "$1"
    micromamba create --quiet --yes --prefix "$1/postgres-18" --override-channels --channel conda-forge postgresql=18 >&2
    POSTGRES_BIN=$1/postgres-18/bin
  else
    echo "set POSTGRES_BIN to the directory of PostgreSQL 18's programs, or install micromamba" >&2
    exit 1
  fi
  export POSTGRES_BIN
}
