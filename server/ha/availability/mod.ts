/**
 * Whether the cluster accepts writes, and which failures it tolerates. Start with evidence.ts, which collects the
 * input, and service.ts, which evaluates it. layout.ts covers zones and sites.
 *
 * May import: base, pg, raft, server/ha, server/ha/checks, server/ha/messages, server/platform.
 *
 * @module
 */
