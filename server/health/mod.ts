/**
 * Health monitoring and diagnosis. Every node measures itself (measure/), receives the other nodes' measurements, and
 * evaluates the same rules (rules/, findings/), so any node can report on the cluster, also without a quorum.
 *
 * Start with service/health.ts, which connects the parts. To add a finding, see rules/mod.ts.
 *
 * May import: raft, server/backup, server/ha, server/platform, server/status.
 *
 * @module
 */
