# Compiles jemalloc once into the cache that tools/env.sh names; the Makefile runs it.
#
# The sources and settings are those of a release build of the tikv-jemalloc-sys crate, which would
# compile every file three times in each target directory.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
$(if $(word 2,$(DIR)),$(error set BRECCIA_CACHE to a path without spaces))

crate = $(shell cargo metadata --format-version 1 --locked | \
  grep -o '"manifest_path":"[^"]*/tikv-jemalloc-sys-$(VERSION)+[^"/]*' | sed 's/.*:"//')
settings := --disable-cxx --disable-doc --disable-shared --disable-stats --with-private-namespace=_rjem_ \
  CFLAGS='-O3 -g0 -ffunction-sections -fdata-sections -fPIC'

$(DIR)/libjemalloc_pic.a:
	@rm -rf $(DIR) && mkdir -p $(DIR)
	@crate=$(or $(crate),$(error tools/env.sh names another version of jemalloc than Cargo.lock)); \
	  cp -r $$crate/jemalloc $(DIR)/source; cp $$crate/configure/configure $(DIR)/source; cd $(DIR)/source; \
	  sh configure --with-version=$${crate##*+} $(settings) &>log || { tail -n 30 log >&2; exit 1; }
	@$(MAKE) -C $(DIR)/source lib/libjemalloc_pic.a MAKEOVERRIDES= ARFLAGS=crs >/dev/null
	@mv $(DIR)/source/lib/libjemalloc_pic.a $@ && rm -rf $(DIR)/source
	@echo "jemalloc: compiled" >&2
