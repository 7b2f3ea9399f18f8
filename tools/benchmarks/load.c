/* The client of the benchmarks. It replays a file, so that respkv, Valkey and etcd all get the same requests.
 *
 *     load [-c CLIENTS] [-P DEPTH] [-r RATE] [-t SECONDS] [-e TEXT] [-g] FILE PORT...
 *
 * FILE is RESP. It has an array for each operation, with the commands that a client sends together. The first array is
 * no operation: each connection begins with its commands, such as SELECT. Connections use the ports in turn.
 *
 *     -P  A client sends this many operations, and waits for all their replies.
 *     -r  This many operations a second are due, whatever the server does. One that finds no free client waits for one,
 *         and that counts as latency.
 *     -t  The file is repeated until this time is over. Otherwise it is played once.
 *     -e  Each reply must contain this text.
 *     -g  Speak etcd's native API. A SET becomes a Put, and a GET a Range, which is linearizable by default.
 *
 * It prints the number of operations and their seconds. With -r, the latency of each one follows, in seconds.
 * A reply that is or contains an error, a null or an empty array ends it with code 1: such replies are too cheap.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define USAGE "usage: see the top of load.c"
enum { CLIENTS_MAX = 1000, BUFFER_BYTES = 1 << 18, REPLY_MS = 60000, SHOWN_BYTES = 300 };
/* Frames of HTTP/2. */
enum { DATA = 0, HEADERS = 1, RST_STREAM = 3, SETTINGS = 4, PING = 6, GOAWAY = 7, WINDOW_UPDATE = 8 };
enum { ACK = 1, END_STREAM = 1, END_HEADERS = 4, FRAME_HEADER_BYTES = 9, GRPC_HEADER_BYTES = 5 };

typedef struct {
    const char *commands;
    int bytes, count;
} Operation;

typedef struct {
    int socket, stream, in_bytes, out_bytes;
    int awaited;  /* Replies. */
    long number;  /* Of the first operation under way. */
    bool has_message;
    char in[BUFFER_BYTES], out[BUFFER_BYTES];
} Client;

static int clients_count = 50, depth = 1;
static double rate, seconds;
static const char *expected = "";
static bool is_grpc;

static Operation greeting, *operations;
static long operations_count;
static Client clients[CLIENTS_MAX];

static void fail(const char *why, const char *text, int bytes) {
    fprintf(stderr, "%s%s%.*s\n", why, bytes ? ": " : "", bytes < SHOWN_BYTES ? bytes : SHOWN_BYTES, text);
    exit(1);
}

static void require(bool condition, const char *why) {
    if (!condition) fail(why, "", 0);
}

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void append(Client *client, const void *data, int bytes) {
    require(client->out_bytes + bytes <= BUFFER_BYTES, "the pipeline is too long");
    memcpy(client->out + client->out_bytes, data, bytes);
    client->out_bytes += bytes;
}

static void flush(Client *client) {
    if (!client->out_bytes) return;
    require(send(client->socket, client->out, client->out_bytes, MSG_NOSIGNAL) == client->out_bytes, "cannot send");
    client->out_bytes = 0;
}

static void consume(Client *client, int bytes) {
    client->in_bytes -= bytes;
    memmove(client->in, client->in + bytes, client->in_bytes);
}

/* ---- RESP */

/* Return the end of the value that begins at `at`, or NULL if it is incomplete. */
static const char *value_end(const char *at, const char *limit, bool is_reply) {
    const char *end = memchr(at, '\n', limit - at);
    if (!end) return NULL;
    end++;
    long length = *at == '$' || *at == '*' ? strtol(at + 1, NULL, 10) : 0;
    if (is_reply && *at == '-') fail("an error reply", at + 1, end - at - 3);
    if (is_reply && (length < 0 || (*at == '*' && !length))) fail("an empty reply", at, end - at - 2);
    if (*at == '$') return limit - end >= length + 2 ? end + length + 2 : NULL;
    for (long i = 0; i < length && end; i++) end = value_end(end, limit, is_reply);
    return end;
}

static void take_resp(Client *client, const char *text) {
    const char *at = client->in, *end;
    while ((end = value_end(at, client->in + client->in_bytes, true))) {
        if (!client->awaited-- || !memmem(at, end - at, text, strlen(text))) fail("an unexpected reply", at, end - at);
        at = end;
    }
    consume(client, at - client->in);
}

static void read_operations(const char *path) {
    int file = open(path, O_RDONLY);
    long bytes = lseek(file, 0, SEEK_END);
    const char *at = mmap(NULL, bytes, PROT_READ, MAP_PRIVATE, file, 0);
    require(at != MAP_FAILED, "cannot read the file");
    /* No array is shorter than four bytes. */
    Operation *found = calloc(bytes / 4, sizeof *found);
    long count = 0;
    for (const char *limit = at + bytes, *end; at < limit; at = end) {
        end = value_end(at, limit, false);
        require(*at == '*' && end && (!count || atoi(at + 1) > 0), "the file has something else than operations");
        const char *commands = strchr(at, '\n') + 1;
        found[count++] = (Operation){commands, end - commands, atoi(at + 1)};
    }
    require(count > 1, "the file has no operation");
    greeting = found[0];
    operations = found + 1;
    operations_count = count - 1;
}

/* ---- gRPC */

static void append_frame(Client *client, int type, int flags, int stream, const void *payload, int bytes) {
    unsigned char header[] = {0, bytes >> 8, bytes, type, flags, stream >> 24, stream >> 16, stream >> 8, stream};
    append(client, header, sizeof header);
    append(client, payload, bytes);
}

static void append_grpc(Client *client, const Operation *operation) {
    char text[256] = {0}, key[33], value[89], command[256];
    snprintf(command, sizeof command, "%.*s", operation->bytes, operation->commands);
    /* The second and third word of the command. They are short, so each length in the message takes one byte. */
    int words = sscanf(command, "%*s %*s %*s %*s %32s %*s %88s", key, value);
    bool is_write = words == 2;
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
    memset(text, 0, GRPC_HEADER_BYTES);
    char *message = text + GRPC_HEADER_BYTES;
    int bytes = sprintf(message, "\x0a%c%.32s", (int)strlen(key), key);
    if (is_write) bytes += sprintf(message + bytes, "\x12%c%.88s", (int)strlen(value), value);
    text[GRPC_HEADER_BYTES - 1] = bytes;
    append_frame(client, DATA, END_STREAM, client->stream, text, GRPC_HEADER_BYTES + bytes);
}

/* Take the complete frames. A failed call has no message. */
static void take_grpc(Client *client) {
    while (client->in_bytes >= FRAME_HEADER_BYTES) {
        unsigned char *in = (unsigned char *)client->in, *payload = in + FRAME_HEADER_BYTES;
        int bytes = in[0] << 16 | in[1] << 8 | in[2], type = in[3], flags = in[4];
        if (client->in_bytes < FRAME_HEADER_BYTES + bytes) break;
        require(type != RST_STREAM && type != GOAWAY, "etcd has ended the stream");
        if ((type == SETTINGS || type == PING) && !(flags & ACK))
            append_frame(client, type, ACK, 0, payload, type == PING ? bytes : 0);
        if (type == DATA && memmem(payload, bytes, expected, strlen(expected))) client->has_message = true;
        if (type == HEADERS && flags & END_STREAM) {
            require(client->has_message, "etcd has replied with an error, or without the value");
            client->has_message = false;
            client->awaited--;
        }
        consume(client, FRAME_HEADER_BYTES + bytes);
    }
    flush(client);
}

/* ---- The run */

static void receive(Client *client) {
    require(client->in_bytes < BUFFER_BYTES, "a reply is too long");
    int bytes = read(client->socket, client->in + client->in_bytes, BUFFER_BYTES - client->in_bytes);
    if (bytes <= 0) fail("the server has closed a connection", client->in, client->in_bytes);
    client->in_bytes += bytes;
}

static void open_connection(Client *client, int port) {
    struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {0}};
    client->socket = socket(AF_INET, SOCK_STREAM, 0);
    client->stream = -1;
    require(!connect(client->socket, (struct sockaddr *)&address, sizeof address), "cannot connect");
    setsockopt(client->socket, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (is_grpc) {
        append(client, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24);
        append_frame(client, SETTINGS, 0, 0, "", 0);
        /* A window of 1 GB lasts for the run. The server's window never fills with one request under way. */
        append_frame(client, WINDOW_UPDATE, 0, 0, "\x40\0\0\0", 4);
    } else {
        append(client, greeting.commands, greeting.bytes);
        client->awaited = greeting.count;
    }
    flush(client);
    while (client->awaited) {
        receive(client);
        take_resp(client, "");
    }
}

/* Send `count` operations from this number on. */
static void send_operations(Client *client, long number, long count) {
    client->number = number;
    for (long i = number; i < number + count; i++) {
        const Operation *operation = &operations[i % operations_count];
        if (is_grpc) append_grpc(client, operation);
        else append(client, operation->commands, operation->bytes);
        client->awaited += operation->count;
    }
    flush(client);
}

static void watch(int poller, int descriptor, Client *client) {
    require(!epoll_ctl(poller, EPOLL_CTL_ADD, descriptor, &(struct epoll_event){EPOLLIN, {client}}), "cannot poll");
}

/* The timeout of epoll counts in milliseconds, which is more than most latencies. */
static void set_timer(int timer, double at_s) {
    struct itimerspec time = {.it_value = {(time_t)at_s, (at_s - (time_t)at_s) * 1e9}};
    timerfd_settime(timer, TFD_TIMER_ABSTIME, &time, NULL);
}

static void run(void) {
    int poller = epoll_create1(0), timer = timerfd_create(CLOCK_MONOTONIC, 0);
    /* The free clients are a queue, so that all ports get their share at a fixed rate. */
    Client *free_clients[CLIENTS_MAX];
    long taken = 0, freed = 0, sent = 0, total = seconds ? __LONG_MAX__ : operations_count;
    double *latencies_s = calloc(operations_count, sizeof *latencies_s);
    watch(poller, timer, NULL);
    for (; freed < clients_count; freed++) watch(poller, clients[freed].socket, free_clients[freed] = &clients[freed]);
    double started = now_s();
    for (;;) {
        if (seconds && now_s() >= started + seconds) total = sent;
        while (taken < freed && sent < total && (!rate || now_s() >= started + sent / rate)) {
            long count = total - sent < depth ? total - sent : depth;
            send_operations(free_clients[taken++ % clients_count], sent, count);
            sent += count;
        }
        if (sent == total && freed - taken == clients_count) break;
        /* Setting the timer also takes back its event, and 0 stops it. */
        if (rate) set_timer(timer, taken < freed && sent < total ? started + sent / rate : 0);
        struct epoll_event events[CLIENTS_MAX];
        int ready = epoll_wait(poller, events, CLIENTS_MAX, REPLY_MS);
        require(ready != 0, "no reply for a minute");
        for (int i = 0; i < ready; i++) {
            Client *client = events[i].data.ptr;
            if (!client) continue;
            bool was_busy = client->awaited;
            receive(client);
            if (is_grpc) take_grpc(client);
            else take_resp(client, expected);
            if (!was_busy || client->awaited) continue;
            if (rate) latencies_s[client->number] = now_s() - (started + client->number / rate);
            free_clients[freed++ % clients_count] = client;
        }
    }
    printf("%ld %.6f\n", sent, now_s() - started);
    for (long i = 0; rate && i < sent; i++) printf("%.6f\n", latencies_s[i]);
}

int main(int argc, char **argv) {
    for (int option; (option = getopt(argc, argv, "c:P:r:t:e:g")) != -1;) {
        require(option != '?', USAGE);
        if (option == 'c') clients_count = atoi(optarg);
        if (option == 'P') depth = atoi(optarg);
        if (option == 'r') rate = atof(optarg);
        if (option == 't') seconds = atof(optarg);
        if (option == 'e') expected = optarg;
        if (option == 'g') is_grpc = true;
    }
    int ports_count = argc - optind - 1;
    require(ports_count > 0 && depth > 0 && rate >= 0 && seconds >= 0, USAGE);
    require(clients_count > 0 && clients_count <= CLIENTS_MAX, "-c takes 1 to 1000");
    require(depth == 1 || !(rate || is_grpc), "-P goes with neither -r nor -g");
    require(!(rate && seconds), "-r does not go with -t");
    read_operations(argv[optind]);
    for (int i = 0; i < clients_count; i++) open_connection(&clients[i], atoi(argv[optind + 1 + i % ports_count]));
    run();
    return 0;
}
