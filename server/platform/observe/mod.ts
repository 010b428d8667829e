/**
 * Logging, metrics and the event journal. Start with logger.ts to write to the log, and metrics.ts to define a metric.
 *
 * May import: base, raft.
 *
 * @module
 */
