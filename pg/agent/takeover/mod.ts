/**
 * The steps that turn the winner of an epoch into a primary that accepts writes (R19, R20), in their order:
 *
 * 1. `sync_standbys.ts` closes the standby and sets its synchronous standbys.
 * 2. `promotion.ts` promotes it, and commits the fork point to the Raft log.
 * 3. `barrier.ts` proves that enough standbys have all of its WAL.
 * 4. `opening.ts` commits that, and only then admits clients.
 *
 * A running primary repeats steps 1 and 3, without closing, whenever its sync rule changes (R18).
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/agent/config, pg/agent/core, pg/agent/observe, pg/agent/steps, pg/cluster, pg/instance,
 * pg/policy.
 *
 * @module
 */
