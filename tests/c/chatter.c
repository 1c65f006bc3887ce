// `chatter NAME URL`: the client in C of `tests/cluster/rolling`, which says what it does.

#include <nats/nats.h>
#include <stdio.h>
#include <stdlib.h>

static void show(natsConnection *connection, natsSubscription *subscription, natsMsg *message, void *closure)
{
    (void) connection, (void) subscription, (void) closure;
    printf("%s %.*s\n", natsMsg_GetSubject(message), natsMsg_GetDataLength(message), natsMsg_GetData(message));
    if (fflush(stdout) != 0)
        _Exit(1);
    natsMsg_Destroy(message);
}

int main(int argc, char **argv)
{
    natsOptions *options;
    natsConnection *connection;
    natsSubscription *subscription;
    if (argc != 3 || natsOptions_Create(&options) || natsOptions_SetName(options, argv[1])
        || natsOptions_SetURL(options, argv[2]) || natsOptions_SetMaxReconnect(options, -1)
        || natsOptions_SetReconnectWait(options, 20) || natsOptions_SetTimeout(options, 15000)
        || natsConnection_Connect(&connection, options)
        || natsConnection_Subscribe(&subscription, connection, "chatter.*", show, NULL)) {
        nats_PrintLastErrorStack(stderr);
        return 1;
    }
    char subject[64], text[32];
    snprintf(subject, sizeof subject, "chatter.%s", argv[1]);
    for (unsigned long number = 1;; number++) {
        snprintf(text, sizeof text, "%lu", number);
        // What fails while the connection breaks is never confirmed.
        natsConnection_PublishString(connection, subject, text);
        if (number % 5 == 0)
            nats_Sleep(10);
    }
}
