/* Delays the packets of netfilter queues, for kernels without netem. See distance.py.
 *
 *     delay MICROSECONDS...    the delay of queue 0, queue 1, ...
 *
 * Packets stay in the kernel. A queue has one delay, so its packets are released in order, many with one verdict. */

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nfnetlink_queue.h>
#include <linux/netlink.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { QUEUES_MAX = 4, PACKETS_MAX = 1 << 16, RECEIVE_BUFFER_BYTES = 64 << 20 };
/* A packet that is due this soon is released with an earlier one, which saves a wakeup. */
enum { SLACK_US = 100, SECOND_US = 1000000 };

static struct queue {
    int64_t delay_us;
    /* A ring buffer. */
    struct packet { uint32_t id; int64_t due_us; } packets[PACKETS_MAX];
    uint32_t head, tail;
} queues[QUEUES_MAX];
static int netlink;

static int64_t now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * SECOND_US + now.tv_nsec / 1000;
}

/* Sends a message with one attribute. */
static void request(int queue, int type, int attribute, const void *value, size_t size) {
    struct { struct nlmsghdr header; struct nfgenmsg target; struct nlattr attribute; char value[8]; } message = {
        .header = { .nlmsg_type = NFNL_SUBSYS_QUEUE << 8 | type, .nlmsg_flags = NLM_F_REQUEST },
        .target = { .res_id = htons(queue) },
        .attribute = { .nla_len = NLA_HDRLEN + size, .nla_type = attribute },
    };
    message.header.nlmsg_len = sizeof message - sizeof message.value + NLA_ALIGN(size);
    memcpy(message.value, value, size);
    if (send(netlink, &message, message.header.nlmsg_len, 0) < 0) err(1, "send");
}

static void subscribe(int queue) {
    struct nfqnl_msg_config_cmd command = { .command = NFQNL_CFG_CMD_BIND };
    struct nfqnl_msg_config_params params = { .copy_mode = NFQNL_COPY_META };
    uint32_t length = htonl(PACKETS_MAX);

    request(queue, NFQNL_MSG_CONFIG, NFQA_CFG_CMD, &command, sizeof command);
    request(queue, NFQNL_MSG_CONFIG, NFQA_CFG_PARAMS, &params, sizeof params);
    request(queue, NFQNL_MSG_CONFIG, NFQA_CFG_QUEUE_MAXLEN, &length, sizeof length);
}

static void receive(void) {
    /* The packet's header is the first attribute. The others are truncated. */
    struct { struct nlmsghdr header; struct nfgenmsg source; struct nlattr attribute; uint32_t id; } message;

    while (recv(netlink, &message, sizeof message, MSG_DONTWAIT) > 0) {
        if (message.header.nlmsg_type == NLMSG_ERROR) {
            int code;
            memcpy(&code, &message.source, sizeof code);
            /* The kernel drops queued packets when a netfilter hook is removed. */
            if (code == -ENOENT) continue;
            errx(1, "netfilter queue: %s", strerror(-code));
        }
        if (message.attribute.nla_type != NFQA_PACKET_HDR) errx(1, "unexpected netlink attribute");

        struct queue *queue = &queues[ntohs(message.source.res_id)];
        queue->packets[queue->tail++ % PACKETS_MAX] = (struct packet){ message.id, now_us() + queue->delay_us };
    }
    if (errno != EAGAIN) err(1, "recv");
}

/* Releases the packets that are due, and returns the time at which the next one is. */
static int64_t release(int number) {
    struct queue *queue = &queues[number];
    struct nfqnl_msg_verdict_hdr verdict = { .verdict = htonl(NF_ACCEPT) };
    uint32_t first = queue->head;
    int64_t limit_us = now_us() + SLACK_US;

    while (queue->head != queue->tail && queue->packets[queue->head % PACKETS_MAX].due_us <= limit_us)
        verdict.id = queue->packets[queue->head++ % PACKETS_MAX].id;
    if (queue->head != first) request(number, NFQNL_MSG_VERDICT_BATCH, NFQA_VERDICT_HDR, &verdict, sizeof verdict);

    return queue->head == queue->tail ? INT64_MAX : queue->packets[queue->head % PACKETS_MAX].due_us;
}

int main(int argc, char **argv) {
    int count = argc - 1;
    if (count < 1 || count > QUEUES_MAX) errx(2, "usage: delay MICROSECONDS...");

    int buffer = RECEIVE_BUFFER_BYTES;
    netlink = socket(AF_NETLINK, SOCK_RAW, NETLINK_NETFILTER);
    if (netlink < 0 || setsockopt(netlink, SOL_SOCKET, SO_RCVBUFFORCE, &buffer, sizeof buffer) < 0) err(1, "netlink");
    for (int number = 0; number < count; number++) {
        queues[number].delay_us = atol(argv[number + 1]);
        subscribe(number);
    }
    receive();
    puts("ready");
    fflush(stdout);

    for (;;) {
        int64_t next_us = now_us() + SECOND_US / 2;
        for (int number = 0; number < count; number++) {
            int64_t due_us = release(number);
            if (due_us < next_us) next_us = due_us;
        }

        int64_t wait_us = next_us - now_us();
        struct timespec timeout = { .tv_nsec = wait_us > 0 ? wait_us * 1000 : 0 };
        struct pollfd readable = { .fd = netlink, .events = POLLIN };
        if (ppoll(&readable, 1, &timeout, NULL) > 0) receive();
    }
}
