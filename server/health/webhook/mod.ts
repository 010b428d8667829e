/**
 * Posts changes of primary and health findings to a URL. Start with webhook.ts, the loop: notifications.ts decides what
 * to send, outbox.ts queues it in state.ts, and delivery.ts sends it.
 *
 * @module
 */
