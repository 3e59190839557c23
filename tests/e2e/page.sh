# For the scripts that follow a page of the manual. Sourced, not run.
# shellcheck shell=bash

# blocks PAGE HEADING LANGUAGE FOLDER: writes the code blocks of a section into the files 1, 2 and so on of a new folder.
blocks() {
    mkdir "$4"
    awk -v heading="## $2" -v fence="\`\`\`$3" -v folder="$4" '
        file && $0 == "```" { file = "" }
        file { print >file; next }
        /^## / { is_within = $0 == heading }
        is_within && $0 == fence { file = folder "/" ++count }
        END { exit !count }' "$1" || { echo "$1 has no $3 under \"$2\"" >&2 && exit 2; }
}
