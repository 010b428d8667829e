// The subset of OpenTelemetry's JavaScript API that pgraft uses. Deno provides it, with exporters, as Deno.telemetry,
// so no package is needed.

/** Identifies a span within its trace. */
export interface SpanContext {
  /** 32 hexadecimal digits. */
  readonly traceId: string;
  /** 16 hexadecimal digits. */
  readonly spanId: string;
  /** Bit 0: sampled. */
  readonly traceFlags: number;
}

/** The attributes of a span or measurement. */
export type OtelAttributes = Readonly<
  Record<string, string | number | boolean>
>;

/** A timed operation in a trace. */
export interface Span {
  spanContext(): SpanContext;
  setAttributes(attributes: OtelAttributes): void;
  setStatus(status: { readonly code: number; readonly message?: string }): void;
  updateName(name: string): void;
  end(): void;
}

/** The context in which a span starts. */
export interface OtelContext {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): OtelContext;
}

/** How a span is started. */
export interface SpanOptions {
  readonly kind?: number;
  readonly attributes?: OtelAttributes;
}

/** Starts spans. */
export interface Tracer {
  startSpan(name: string, options: SpanOptions, context: OtelContext): Span;
}

/** An instrument whose values are collected by a callback. */
export type ObservableInstrument = object;

/** Receives the values during a collection. */
export interface ObservableResult {
  observe(
    instrument: ObservableInstrument,
    value: number,
    attributes: OtelAttributes,
  ): void;
}

/** Describes an instrument. */
export interface InstrumentOptions {
  readonly description: string;
  readonly unit?: string;
  readonly advice?: { readonly explicitBucketBoundaries: number[] };
}

/** Makes instruments. */
export interface Meter {
  createHistogram(
    name: string,
    options: InstrumentOptions,
  ): { record(value: number, attributes: OtelAttributes): void };
  createObservableCounter(
    name: string,
    options: InstrumentOptions,
  ): ObservableInstrument;
  createObservableGauge(
    name: string,
    options: InstrumentOptions,
  ): ObservableInstrument;
  addBatchObservableCallback(
    read: (result: ObservableResult) => void,
    instruments: ObservableInstrument[],
  ): void;
}

/** The numeric span kinds that pgraft uses. */
export const SPAN_KIND = { internal: 0, producer: 3, consumer: 4 } as const;

/** The status of a span whose work failed. */
export const SPAN_STATUS_ERROR = 2;

/** Deno's built-in tracer, meter and active context. */
export interface Otel {
  readonly tracer: Tracer;
  readonly meter: Meter;
  active(): OtelContext;
  /** Runs a function, and whatever it awaits, in a context. */
  within(context: OtelContext, run: () => void): void;
}

/** The key of the span in a context, as defined by the OpenTelemetry API. */
export const SPAN_KEY = Symbol.for("OpenTelemetry Context Key SPAN");

/** The global that Deno sets when OpenTelemetry is enabled. */
const API_KEY = Symbol.for("opentelemetry.js.api.1");

/**
 * Opens Deno's built-in OpenTelemetry.
 *
 * @param version The program's version.
 * @returns The tracer and meter, or null without `OTEL_DENO=true`.
 */
export function openTelemetry(version: string): Otel | null {
  if (Reflect.get(globalThis, API_KEY) === undefined) return null;
  const { tracerProvider, meterProvider, contextManager } = Deno.telemetry;
  return {
    tracer: tracerProvider.getTracer("pgraft", version),
    meter: meterProvider.getMeter("pgraft", version),
    active: () => contextManager.active(),
    within: (context, run) => contextManager.with(context, run),
  };
}
