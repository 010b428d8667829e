/**
 * Addresses, ports and outgoing connections. base/mod.ts exports all of it. Start with address.ts and connect.ts.
 *
 * May import: base.
 *
 * @module
 */
