/**
 * A node's log, audit log, event journal, Prometheus metrics and OpenTelemetry traces. OpenTelemetry is off
 * unless the environment has `OTEL_DENO=true`.
 *
 * @module
 */
export {
  type ActivityCounts,
  type ActivityRecorder,
  createActivityRecorder,
  type RaftTrafficCounts,
} from "./activity.ts";
export {
  type AuditedCall,
  type AuditEntry,
  type AuditKind,
  type AuditLog,
  type AuditMode,
  type AuditTrail,
  createAuditLog,
  MAX_AUDIT_ENTRIES,
} from "./audit.ts";
export { summarizeRequest } from "./audit_summary.ts";
export {
  type ClusterAvailability,
  defineClusterMetrics,
} from "./cluster_metrics.ts";
export {
  configureLogging,
  type Logging,
  type LoggingOptions,
  type RecentLogEvent,
} from "./configure_logging.ts";
export { defineDriverMetrics } from "./driver_metrics.ts";
export {
  createEventJournal,
  EVENT_KINDS,
  type EventDraft,
  type EventJournal,
  type EventKind,
  MAX_EVENTS,
  type NodeEvent,
} from "./event_journal.ts";
export {
  type EventLoopSampler,
  SAMPLE_INTERVAL_MS,
  sampleEventLoop,
} from "./event_loop_delay.ts";
export { DELAY_BUCKETS_SECONDS } from "./histogram_buckets.ts";
export {
  defineHttpMetrics,
  type HttpRecorder,
  type RouteRecorder,
} from "./http_metrics.ts";
export type { LogDestination } from "./line_writer.ts";
export { type LogFile, openLogFile } from "./log_file.ts";
export type { LoggingNode } from "./log_format.ts";
export { createLogLevelControl, type LogLevelControl } from "./log_level.ts";
export {
  type LogFields,
  type Logger,
  logger,
  type LogLevel,
} from "./logger.ts";
export * from "./metric_registry.ts";
export type {
  Counter,
  Gauge,
  Histogram,
  SeriesSample,
} from "./metric_series.ts";
export type {
  ObservedMember,
  ObservedPostgres,
  ObservedState,
} from "./observed_state.ts";
export {
  type InstrumentOptions,
  type Meter,
  type ObservableInstrument,
  type ObservableResult,
  openTelemetry,
  type Otel,
  type OtelAttributes,
  type OtelContext,
  type Span,
  type SpanContext,
  type SpanOptions,
  type Tracer,
} from "./otel.ts";
export { createOtelObserver, exportMetrics } from "./otel_metrics.ts";
export { definePeerMetrics, type PeersStats } from "./peer_metrics.ts";
export {
  definePostgresMetrics,
  type PostgresStatus,
} from "./postgres_metrics.ts";
export {
  defineProcessMetrics,
  type ProcessUsage,
  readProcessUsage,
} from "./process_metrics.ts";
export { type LabelPairs, METRICS_CONTENT_TYPE } from "./prometheus_text.ts";
export { defineRaftMetrics } from "./raft_metrics.ts";
export * from "./resource_metrics.ts";
export { createTracing, type ProposalTrace, type Tracing } from "./tracing.ts";
export { isSecretName, REDACTED, redactText } from "./redact.ts";
export { defineBackupMetrics } from "./backup_metrics.ts";
