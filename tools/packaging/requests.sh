#!/usr/bin/env bash
# Sourced by the checks of an installed Leat: a client that needs nothing but the shell.

# await_ports PID FOLDER: waits until that server has written its ports file there; fails with FOLDER/log if it ends.
await_ports() {
    until [[ -e $2/nats-server_$1.ports ]]; do
        kill -0 "$1" 2>/dev/null || { cat "$2/log" >&2; return 1; }
        sleep 0.02
    done
}

# url_of KIND PID FOLDER: prints the URL for `nats` or `cluster` in the ports file.
url_of() {
    sed -E "s/.*\"$1\":\[\"([^\"]*)\".*/\1/" "$3/nats-server_$2.ports"
}

# request URL SUBJECT BODY TEXT: asks until the answer contains the text, as a cluster may be electing; a minute at most.
request() {
    local end=$((SECONDS + 60))
    until (
        exec 3<>"/dev/tcp/127.0.0.1/${1##*:}" &&
            printf 'SUB inbox.%s 1\r\nPUB %s inbox.%s %d\r\n%s\r\n' "$BASHPID" "$2" "$BASHPID" "${#3}" "$3" >&3 &&
            timeout 2 grep --quiet --fixed-strings "$4" <&3
    ) 2>/dev/null; do
        ((SECONDS < end)) || { echo "$2: no answer with $4" >&2; return 1; }
        sleep 0.1
    done
}
