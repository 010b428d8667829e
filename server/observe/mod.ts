/**
 * A node's log, audit log, event journal, Prometheus metrics and OpenTelemetry traces. OpenTelemetry is off
 * unless the environment has `OTEL_DENO=true`.
 *
 * @module
 */
export {
  type Activity,
  type ActivityCounts,
  createActivity,
  type Traffic,
} from "./activity.ts";
export {
  type Audit,
  type AuditedCall,
  type AuditKind,
  type AuditMode,
  createAudit,
} from "./audit.ts";
export { DELAY_SECONDS } from "./buckets.ts";
export type { Counter, Gauge, Histogram } from "./cells.ts";
export {
  configureLogging,
  type Logging,
  type LoggingOptions,
  type RecentEvent,
} from "./configure.ts";
export { defineDriverMetrics } from "./driver_metrics.ts";
export {
  type EventLoopSampler,
  SAMPLE_INTERVAL_MS,
  sampleEventLoop,
} from "./event_loop.ts";
export type { LoggingNode } from "./format.ts";
export {
  defineHttpMetrics,
  type HttpRecorder,
  type RouteRecorder,
} from "./http_metrics.ts";
export {
  createJournal,
  EVENT_KINDS,
  type EventDraft,
  type EventKind,
  type Journal,
  MAX_EVENTS,
  type NodeEvent,
} from "./journal.ts";
export { createLevelControl, type LevelControl } from "./level.ts";
export type { LogOutput } from "./line_writer.ts";
export { type LogFile, openLogFile } from "./log_file.ts";
export {
  type LogFields,
  type Logger,
  logger,
  type LogLevel,
} from "./logger.ts";
export { exportMetrics, mirrorOf } from "./metering.ts";
export {
  type Attributes,
  type Context,
  type InstrumentOptions,
  type Meter,
  type Observable,
  type ObservableResult,
  openTelemetry,
  type Otel,
  type Span,
  type SpanContext,
  type SpanOptions,
  type Tracer,
} from "./otel.ts";
export { definePeerMetrics, type PeersStats } from "./peer_metrics.ts";
export type { Picture, PictureMember, PicturePostgres } from "./picture.ts";
export {
  definePostgresMetrics,
  type PostgresStatus,
} from "./postgres_metrics.ts";
export {
  defineProcessMetrics,
  type ProcessUsage,
  readProcessUsage,
} from "./process_metrics.ts";
export { defineRaftMetrics } from "./raft_metrics.ts";
export * from "./registry.ts";
export { summaryOf } from "./summary.ts";
export { METRICS_CONTENT_TYPE } from "./text.ts";
export { createTracing, type ProposalTrace, type Tracing } from "./tracing.ts";
