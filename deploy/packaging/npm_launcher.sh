#!/bin/sh
# Node only finds the Deno that npm installed. The shell then becomes pgraft, so every signal reaches it.
self=$(readlink -f -- "$0") || exit
runtime=$(node -e '
const { platform, arch, argv } = process;
const name = "@deno/" + platform + "-" + arch + (platform === "linux" ? "-glibc" : "");
try {
  console.log(require("node:module").createRequire(argv[1]).resolve(name + "/package.json"));
} catch {
  console.error("Missing package " + name + ". Install pgraft without --omit=optional, on glibc Linux (not Alpine)");
  process.exit(127);
}' "$self") || exit
case ${0##*/} in ramd | ramctrl) set -- "--program-name=${0##*/}" "$@" ;; esac
PATH=${runtime%/*}:$PATH exec "${self%/*}/../lib/pgraft" "$@"
