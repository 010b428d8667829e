#!/bin/sh
# Runs pgraft.js with the deno beside it, or else with the one on PATH.
self=$(readlink -f -- "$0") || exit
here=${self%/*}
deno=$here/deno
if [ ! -x "$deno" ] && ! deno=$(command -v deno); then
  echo "pgraft requires Deno: install deno in PATH or in $here" >&2
  exit 127
fi
# Deno insists on a place for its cache, but runs if it cannot create it. In /tmp, another user could plant code.
if [ -z "${DENO_DIR-}${XDG_CACHE_HOME-}${HOME-}" ]; then
  export DENO_DIR=/dev/null/deno
fi
export DENO_NO_UPDATE_CHECK=1
case ${0##*/} in ramd | ramctrl) set -- "--program-name=${0##*/}" "$@" ;; esac
script=pgraft.js
case ${1-} in ctl | --program-name=ramctrl) script=ctl/main.js ;; esac
exec "$deno" run @FLAGS@ "$here/$script" "$@"
