/**
 * TLS certificates for the API and the peer port: reading, verifying and reloading them. Start with credentials.ts,
 * which a node opens at startup.
 *
 * May import: base, pg, server/platform/config, server/platform/observe.
 *
 * @module
 */
