/**
 * The `ctl` commands for the replicated key-value store and the replicated log.
 *
 * Start with `keys.ts`. `payload.ts` converts between bytes and the API's JSON fields.
 *
 * May import: base, cli/ctl, cli/framework, server.
 *
 * @module
 */
