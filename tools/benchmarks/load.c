/* Load for respkv, redis-server and etcd, so that one client measures all three.
 *
 *     load resp|grpc write|read PORT DATABASE CLIENTS KEYS SECONDS
 *
 * Each client has a connection, with one request under way. It prints the requests per second. With 0 seconds, it uses
 * each key once; otherwise it uses random keys. A reply that is no success, or lacks the value, ends it with code 1.
 * grpc is etcd's native API: Put, and Range, which is linearizable by default.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define VALUE "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
#define KEY "key:%012ld"
enum { KEY_BYTES = 16, VALUE_BYTES = 64, CLIENTS_MAX = 500, REPLY_MS = 20000 };
/* Frames of HTTP/2. */
enum { DATA = 0, HEADERS = 1, RST_STREAM = 3, SETTINGS = 4, PING = 6, GOAWAY = 7, WINDOW_UPDATE = 8 };
enum { ACK = 1, END_STREAM = 1, END_HEADERS = 4, FRAME_HEADER_BYTES = 9 };

typedef struct {
    int socket, stream, in_bytes, out_bytes;
    bool has_message;
    unsigned char in[4096], out[4096];
} Client;

static Client clients[CLIENTS_MAX];
static bool is_grpc, is_write;

static void fail(const char *why, const Client *client) {
    fprintf(stderr, "%s: %.*s\n", why, client->in_bytes, client->in);
    exit(1);
}

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void append(Client *client, const void *data, int bytes) {
    memcpy(client->out + client->out_bytes, data, bytes);
    client->out_bytes += bytes;
}

static void flush(Client *client) {
    if (client->out_bytes && write(client->socket, client->out, client->out_bytes) != client->out_bytes)
        fail("cannot send", client);
    client->out_bytes = 0;
}

static void receive(Client *client) {
    int bytes = read(client->socket, client->in + client->in_bytes, sizeof client->in - client->in_bytes);
    if (bytes <= 0) fail("connection closed", client);
    client->in_bytes += bytes;
}

static void append_frame(Client *client, int type, int flags, int stream, const void *payload, int bytes) {
    unsigned char header[] = {0, bytes >> 8, bytes, type, flags, stream >> 24, stream >> 16, stream >> 8, stream};
    append(client, header, sizeof header);
    append(client, payload, bytes);
}

static void append_grpc(Client *client, long key) {
    char text[256] = {0};
    client->stream += 2;
    if (client->stream == 1) {
        /* HPACK: the first request puts its headers into the table, and the others refer to them. */
        const char *path = is_write ? "/etcdserverpb.KV/Put" : "/etcdserverpb.KV/Range";
        int bytes = sprintf(text, "\x83\x86\x44%c%s\x41\x09localhost\x5f\x10%s\x40\x02te\x08trailers",
                            (int)strlen(path), path, "application/grpc");
        append_frame(client, HEADERS, END_HEADERS, client->stream, text, bytes);
    } else {
        append_frame(client, HEADERS, END_HEADERS, client->stream, "\x83\x86\xc1\xc0\xbf\xbe", 6);
    }
    /* Five bytes with the length, then protobuf: field 1 is the key, field 2 the value of a Put. */
    memset(text, 0, 5);
    text[4] = sprintf(text + 5, is_write ? "\x0a%c" KEY "\x12%c%s" : "\x0a%c" KEY, KEY_BYTES, key, VALUE_BYTES, VALUE);
    append_frame(client, DATA, END_STREAM, client->stream, text, 5 + text[4]);
}

static void append_request(Client *client, long key) {
    if (is_grpc) {
        append_grpc(client, key);
        return;
    }
    char text[256];
    const char *format = is_write ? "*3\r\n$3\r\nSET\r\n$16\r\n" KEY "\r\n$64\r\n" VALUE "\r\n"
                                  : "*2\r\n$3\r\nGET\r\n$16\r\n" KEY "\r\n";
    append(client, text, sprintf(text, format, key));
}

/* Take the complete frames, and return whether the reply has ended. A failed call has no message. */
static bool take_grpc(Client *client) {
    bool has_ended = false;
    while (client->in_bytes >= FRAME_HEADER_BYTES) {
        unsigned char *in = client->in, *payload = in + FRAME_HEADER_BYTES;
        int bytes = in[0] << 16 | in[1] << 8 | in[2], type = in[3], flags = in[4];
        if (client->in_bytes < FRAME_HEADER_BYTES + bytes) break;
        if (type == RST_STREAM || type == GOAWAY) fail("etcd has ended the stream", client);
        if ((type == SETTINGS || type == PING) && !(flags & ACK))
            append_frame(client, type, ACK, 0, payload, type == PING ? bytes : 0);
        if (type == DATA && (is_write || memmem(payload, bytes, VALUE, VALUE_BYTES))) client->has_message = true;
        if (type == HEADERS && flags & END_STREAM) {
            if (!client->has_message) fail("etcd has replied with an error, or without the value", client);
            client->has_message = false;
            has_ended = true;
        }
        client->in_bytes -= FRAME_HEADER_BYTES + bytes;
        memmove(in, payload + bytes, client->in_bytes);
    }
    return has_ended;
}

static bool take_resp(Client *client, const char *expected) {
    int bytes = strlen(expected);
    if (client->in_bytes > bytes || memcmp(client->in, expected, client->in_bytes)) fail("unexpected reply", client);
    if (client->in_bytes < bytes) return false;
    client->in_bytes = 0;
    return true;
}

static void open_connection(Client *client, int port, const char *database) {
    struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {0}};
    client->socket = socket(AF_INET, SOCK_STREAM, 0);
    client->stream = -1;
    if (connect(client->socket, (struct sockaddr *)&address, sizeof address)) fail("cannot connect", client);
    setsockopt(client->socket, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (is_grpc) {
        append(client, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24);
        append_frame(client, SETTINGS, 0, 0, "", 0);
        /* A window of 1 GB lasts for the run. The server's window never fills with one request under way. */
        append_frame(client, WINDOW_UPDATE, 0, 0, "\x40\0\0\0", 4);
        return;
    }
    dprintf(client->socket, "SELECT %s\r\n", database);
    do receive(client);
    while (!take_resp(client, "+OK\r\n"));
}

int main(int argc, char **argv) {
    if (argc != 8 || atoi(argv[5]) > CLIENTS_MAX) fail("usage: see the top of load.c", clients);
    is_grpc = !strcmp(argv[1], "grpc");
    is_write = !strcmp(argv[2], "write");
    int count = atoi(argv[5]);
    long keys = atol(argv[6]), sent = 0, answered = 0;
    double seconds = atof(argv[7]);
    struct pollfd polled[CLIENTS_MAX];
    for (int i = 0; i < count; i++) {
        open_connection(&clients[i], atoi(argv[3]), argv[4]);
        polled[i] = (struct pollfd){clients[i].socket, POLLIN, 0};
    }
    double started = now_s();
    srandom(getpid());
    for (int i = 0; i < count; i++) {
        append_request(&clients[i], sent++ % keys);
        flush(&clients[i]);
    }
    while (answered < sent) {
        if (poll(polled, count, REPLY_MS) <= 0) fail("no reply", clients);
        for (int i = 0; i < count; i++) {
            Client *client = &clients[i];
            if (!polled[i].revents) continue;
            receive(client);
            if (is_grpc ? take_grpc(client) : take_resp(client, is_write ? "+OK\r\n" : "$64\r\n" VALUE "\r\n")) {
                answered++;
                if (seconds ? now_s() < started + seconds : sent < keys) {
                    append_request(client, seconds ? random() % keys : sent);
                    sent++;
                }
            }
            flush(client);
        }
    }
    printf("%.0f\n", answered / (now_s() - started));
    return 0;
}
