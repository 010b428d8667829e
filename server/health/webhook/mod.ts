/**
 * Posts changes of primary and health findings to a URL. Start with webhook.ts, the loop: notifications.ts decides what
 * to send, outbox.ts queues it in state.ts, and delivery.ts sends it.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/ha, server/health, server/health/findings, server/health/measure, server/members,
 * server/platform, server/status.
 *
 * @module
 */
