/**
 * Read-only views of high availability: API responses (start with member.ts), metrics, and the health checks for
 * load balancers.
 *
 * May import: base, pg, raft, server/ha, server/ha/availability, server/ha/config, server/ha/messages,
 * server/ha/postgres, server/ha/requests, server/platform.
 *
 * @module
 */
