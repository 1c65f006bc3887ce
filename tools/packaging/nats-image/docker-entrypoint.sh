#!/bin/sh
# Flags are the server's. Anything else is a command of its own, such as nats-server or sh.
case ${1:--} in
    -*) exec nats-server "$@" ;;
    *) exec "$@" ;;
esac
