#!/bin/sh
# Gathers the files of a release in the new directory $2, with one SHA256SUMS, as `--package` expects them.
# $1 has a directory for each job of the workflow `release`; those of `cargo xtask dist` are named after their target.
set -eu
mkdir "$2"
for job in "$1"/*; do
    architecture=$(basename "$job" | cut -d - -f 1)
    find "$job" -type f ! -name SHA256SUMS | while IFS= read -r file; do
        name=$(basename "$file")
        # These differ by architecture, and do not say so. The chart is the same for all.
        case $name in
            *.cdx.json) name=${name%.cdx.json}-$architecture.cdx.json ;;
            *.tar) name=${name%.tar}-$architecture.tar ;;
        esac
        cp "$file" "$2/$name"
    done
done
cd "$2"
sums=$(sha256sum -- *)
echo "$sums" >SHA256SUMS
