#!/usr/bin/env bash
# Spin 6.5.2 (Debian 12's package): two runs in one directory can check each other's model.
#
# Spin preprocesses every model into `pan.pre` in the working directory, parses that file and
# deletes it. This includes a simulation, which leaves no file behind. So if two runs overlap, one
# can fail to open the file, or silently run the other's model: a violated assertion then goes
# unreported. We met the first outcome in parallel tests. This script chooses the order with a
# preprocessor (`-P`) that calls gcc as Spin does, and then only waits. It needs gcc.
# Observed for the model `wrong.pml`, whose assertion is false:
#   alone: ran wrong.pml; assertion violated; exit status 1
#   another run finishes meanwhile: cannot open pan.pre; exit status 1
#   another run preprocesses meanwhile: ran right.pml; exit status 0
#
# The script fails if the output is another one.
set -euo pipefail

script=$(realpath "$0")
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
apt-get -qq download spin=6.5.2+dfsg-1
dpkg -x spin_*.deb package
spin=$folder/package/usr/bin/spin

printf '%s\n' 'init { printf("ran wrong.pml\n"); assert(1 + 1 == 3) }' > wrong.pml
printf '%s\n' 'init { printf("ran right.pml\n"); assert(1 + 1 == 2) }' > right.pml
mkfifo {wrong,right}.pml.{preprocessed,resume}
cat > preprocess <<'SHELL'
#!/bin/sh
gcc -std=gnu99 -E -x c "$1"
echo > "$1.preprocessed"
read -r _ < "$1.resume"
SHELL
chmod +x preprocess

simulate() {
    local status=0
    "$spin" "$@" 2>&1 || status=$?
    echo "exit status $status"
}

start() {  # returns when the model has been preprocessed
    simulate -P./preprocess "$1" > "$1.log" &
    read -r _ < "$1.preprocessed"
}

finish() {  # takes the model and its run's process ID
    echo > "$1.resume"
    wait "$2"
}

report() {
    local facts='ran \w+\.pml|assertion violated|cannot open pan\.pre|exit status [0-9]+'
    echo "$1: $(grep -oE "$facts" wrong.pml.log | paste -sd ';' | sed 's/;/; /g')" | tee -a output
}

simulate wrong.pml > wrong.pml.log
report "alone"

start wrong.pml; wrong=$!
simulate right.pml > right.pml.log
finish wrong.pml "$wrong"
report "another run finishes meanwhile"

start wrong.pml; wrong=$!
start right.pml; right=$!
finish wrong.pml "$wrong"
finish right.pml "$right"
report "another run preprocesses meanwhile"

if ! sed -n 's/^#   //p' "$script" | diff - output; then
    echo "The behaviour has changed." >&2
    exit 1
fi
