/**
 * Request traces across the cluster and the node's metrics, through Deno's built-in OpenTelemetry. None of it runs
 * unless `OTEL_DENO=true` is set.
 *
 * @module
 */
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
export { createTracing, type ProposalTrace, type Tracing } from "./tracing.ts";
