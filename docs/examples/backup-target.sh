#!/bin/sh
# A backup target for `target = exec:/path/to/this`. This one keeps files in a
# shared directory; put the commands of your storage in their place.
#
#   put KEY      Store standard input, which is a complete file. The object must
#                appear whole or not at all, and be durable before the exit.
#                Never replace an object: if the key is taken, exit with 199.
#                Of several puts of one key at once, only one may win.
#   get KEY      Print the object. Exit with 199 only if it surely is not there.
#   list FOLDER  Print the names of the objects directly in the folder, one on
#                each line, in any order. Lines that end in / are ignored.
#                A missing folder is empty.
#   delete KEY   Remove the object. A missing one is no failure.
#
# Exit with 0 for success. Any other code is a failure, and pgraft shows the last
# line of standard error: keep secrets out of it.
#
# Keys have letters, digits and ._- in parts that / separates. An object is about
# as large as a WAL segment at most.
# All members must reach the same objects, and calls run side by side.
# A call is killed with its process group after a minute; put and get have up to
# six minutes more for the transfer.
set -eu
umask 077

# A storage that is away is a failure, not an empty one.
cd "${BACKUP_DIRECTORY:-/mnt/backups/pgraft}"
path=./$2

# Unlike `test -e`, this fails the call if it can't tell.
exists() {
  said=$(LC_ALL=C stat "$path" 2>&1) && return 0
  case $said in *"No such file or directory") return 1 ;; esac
  echo "$said" >&2
  exit 1
}

case $1 in
put)
  mkdir -p .drafts "${path%/*}"
  # Calls that were killed leave their drafts.
  find .drafts -type f -mmin +60 -delete 2>/dev/null || true
  draft=$(mktemp .drafts/XXXXXXXXXX)
  trap 'rm -f "$draft"' EXIT
  cat >"$draft"
  sync "$draft"
  code=0
  # Unlike mv, link never replaces a file.
  if ! link "$draft" "$path"; then
    [ -f "$path" ] || exit 1
    code=199
  fi
  while [ "$path" != . ]; do
    path=${path%/*}
    sync "$path"
  done
  exit "$code"
  ;;
get)
  exists || exit 199
  cat "$path"
  ;;
list)
  exists || exit 0
  ls -Ap "$path"
  ;;
delete)
  rm -f "$path"
  ;;
*)
  echo "unknown command $1" >&2
  exit 2
  ;;
esac
