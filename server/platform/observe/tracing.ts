import {
  type Entry,
  operationBytesOf,
  type RaftStateMachine,
} from "../../../raft/mod.ts";
import { traceContextOf } from "../state/envelope.ts";
import type { MetricObserver, MetricSamples } from "./metrics.ts";

/** The maximum number of entries traced at once. Beyond it the oldest are dropped. */
const MAX_TRACED_ENTRIES = 8192;
/** The numeric span kinds that pgraft uses. */
const SPAN_KIND = { internal: 0, producer: 3, consumer: 4 } as const;

/** The status of a span whose work failed. */
const SPAN_STATUS_ERROR = 2;
/** The key of the span in a context, as defined by the OpenTelemetry API. */
export const SPAN_KEY = Symbol.for("OpenTelemetry Context Key SPAN");

/** The global that Deno sets when OpenTelemetry is enabled. */
const API_KEY = Symbol.for("opentelemetry.js.api.1");
/** The size of the trace context in a log entry: trace ID, span ID and flags. */
const TRACE_CONTEXT_BYTES = 25;

/** The spans of one proposal on the node that received it. */
interface ProposalTrace {
  /** The encoded trace context for the log entry. */
  readonly mark: Uint8Array;
  /** Ends the spans, with an error code or null on success. */
  ended(code: string | null): void;
}

/** Traces a request through forwarding, commit and the apply on every node. */
export interface Tracing {
  /** Makes the span that Deno has attached to a response of `node:http` the active one, while `handle` runs. */
  serve(response: object, handle: () => void): void;
  /** Names the span of the request that is being served, once its route is known. */
  routed(method: string, route: string): void;
  /** Records the response status of the current request. */
  answered(status: number): void;
  /** A proposal begins. */
  propose(attributes: OtelAttributes): ProposalTrace;
  /** Entries are being appended to this node's log. */
  appending(entries: readonly Entry[], isLeader: boolean): void;
  /** An entry is committed, and about to be applied. */
  applying(entry: Entry): void;
  /** Wraps a state machine so that its applies are traced. */
  machine(machine: RaftStateMachine): RaftStateMachine;
}

interface TracedEntry {
  readonly parent: SpanContext;
  /** The commit span: only on the leader, until the entry is committed. */
  commit: Span | null;
}

interface TracingState {
  readonly otel: Otel;
  readonly node: OtelAttributes;
  /** The current leader, 0 for none. */
  readonly leaderId: () => number;
  readonly ownId: number;
  /** The entries with a trace context that this process appended, by index. */
  readonly followed: Map<number, TracedEntry>;
  /** The spans of proposals being forwarded to the leader, by the span ID in their entries. */
  readonly forwards: Map<string, Span>;
}

/**
 * Creates the request tracing.
 *
 * @param otel Deno's OpenTelemetry.
 * @param options This node's ID, and a function that returns the leader.
 */
export function createTracing(
  otel: Otel,
  { id, leaderId }: { readonly id: number; readonly leaderId: () => number },
): Tracing {
  const state: TracingState = {
    otel,
    node: { "pgraft.node.id": id },
    leaderId,
    ownId: id,
    followed: new Map(),
    forwards: new Map(),
  };
  return {
    serve: (response, handle) => {
      const span = Object.getOwnPropertySymbols(response).map((key) =>
        Reflect.get(response, key)
      ).find(isSpan);
      otel.within(otel.active().setValue(SPAN_KEY, span), handle);
    },
    routed: (method, route) => nameRequest(state, method, route),
    answered: (status) => {
      const span = otel.active().getValue(SPAN_KEY);
      if (status >= 500 && isSpan(span)) {
        span.setStatus({ code: SPAN_STATUS_ERROR });
      }
    },
    propose: (attributes) => propose(state, attributes),
    appending: (entries, isLeader) => {
      for (const entry of entries) noteEntry(state, entry, isLeader);
    },
    applying: ({ index }) => {
      const known = state.followed.get(index);
      known?.commit?.end();
      if (known) known.commit = null;
    },
    machine: (machine) => ({
      createSnapshot: (index) => machine.createSnapshot(index),
      restoreFromSnapshot: (index) => machine.restoreFromSnapshot(index),
      getLastAppliedIndex: () => machine.getLastAppliedIndex(),
      applyOperation: (operation, index, term) => {
        const known = state.followed.get(index);
        if (!known) return machine.applyOperation(operation, index, term);
        state.followed.delete(index);
        const span = startChildSpan(state, "pgraft.apply", known.parent, {
          "pgraft.entry.index": index,
        });
        try {
          return machine.applyOperation(operation, index, term);
        } finally {
          span.end();
        }
      },
    }),
  };
}

/** Deno creates the request's span, but does not know the route. */
function nameRequest(
  { otel, node }: TracingState,
  method: string,
  route: string,
): void {
  const span = otel.active().getValue(SPAN_KEY);
  if (!isSpan(span)) return;
  span.updateName(`${method} ${route}`);
  span.setAttributes({ ...node, "http.route": route });
}

function isSpan(value: unknown): value is Span {
  return typeof value === "object" && value !== null && "updateName" in value;
}

function propose(
  state: TracingState,
  attributes: OtelAttributes,
): ProposalTrace {
  const { otel, node, leaderId, ownId, forwards } = state;
  const leader = leaderId();
  const span = otel.tracer.startSpan("pgraft.propose", {
    attributes: { ...node, ...attributes, "pgraft.leader.id": leader },
  }, otel.active());
  const own = span.spanContext();
  if (leader !== ownId) {
    const forward = startChildSpan(state, "pgraft.forward", own, {
      "pgraft.leader.id": leader,
    }, SPAN_KIND.producer);
    forwards.set(own.spanId, forward);
  }
  return {
    mark: encodeTraceContext(own),
    ended(code): void {
      endForward(state, own.spanId);
      if (code !== null) {
        span.setStatus({ code: SPAN_STATUS_ERROR, message: code });
      }
      span.end();
    },
  };
}

/** Ends the forward span when the entry arrives from the leader or the proposal ends. */
function endForward({ forwards }: TracingState, spanId: string): void {
  forwards.get(spanId)?.end();
  forwards.delete(spanId);
}

function noteEntry(state: TracingState, entry: Entry, isLeader: boolean): void {
  const bytes = operationBytesOf(entry);
  const mark = bytes && traceContextOf(bytes);
  const { followed } = state;
  // This entry may overwrite an uncommitted entry of a former leader.
  followed.get(entry.index)?.commit?.end();
  followed.delete(entry.index);
  if (!mark) return;
  const parent = decodeTraceContext(mark);
  endForward(state, parent.spanId);
  const commit = isLeader
    ? startChildSpan(state, "pgraft.commit", parent, {
      "pgraft.entry.index": entry.index,
      "pgraft.entry.term": entry.term,
    })
    : null;
  followed.set(entry.index, { parent, commit });
  if (followed.size <= MAX_TRACED_ENTRIES) return;
  for (const [index, { commit }] of followed) {
    commit?.end();
    followed.delete(index);
    return;
  }
}

function startChildSpan(
  { otel, node }: TracingState,
  name: string,
  parent: SpanContext,
  attributes: OtelAttributes,
  kind: number = SPAN_KIND.internal,
): Span {
  const options = { kind, attributes: { ...node, ...attributes } };
  return otel.tracer.startSpan(name, options, contextWithParent(otel, parent));
}

function contextWithParent(otel: Otel, parent: SpanContext): OtelContext {
  const spanContext = (): SpanContext => parent;
  return otel.active().setValue(SPAN_KEY, { spanContext });
}

// The subset of OpenTelemetry's JavaScript API that pgraft uses. Deno provides it, with exporters, as Deno.telemetry,
// so no package is needed.

/** Identifies a span within its trace. */
interface SpanContext {
  /** 32 hexadecimal digits. */
  readonly traceId: string;
  /** 16 hexadecimal digits. */
  readonly spanId: string;
  /** Bit 0: sampled. */
  readonly traceFlags: number;
}

/** The attributes of a span or measurement. */
type OtelAttributes = Readonly<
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
interface SpanOptions {
  readonly kind?: number;
  readonly attributes?: OtelAttributes;
}

/** Starts spans. */
interface Tracer {
  startSpan(name: string, options: SpanOptions, context: OtelContext): Span;
}

/** An instrument whose values are collected by a callback. */
type ObservableInstrument = object;

/** Receives the values during a collection. */
interface ObservableResult {
  observe(
    instrument: ObservableInstrument,
    value: number,
    attributes: OtelAttributes,
  ): void;
}

/** Describes an instrument. */
interface InstrumentOptions {
  readonly description: string;
  readonly unit?: string;
  readonly advice?: { readonly explicitBucketBoundaries: number[] };
}

/** Makes instruments. */
interface Meter {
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

/** Deno's built-in tracer, meter and active context. */
export interface Otel {
  readonly tracer: Tracer;
  readonly meter: Meter;
  active(): OtelContext;
  /** Runs a function, and whatever it awaits, in a context. */
  within(context: OtelContext, run: () => void): void;
}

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

/** The unit for each metric name suffix. */
const UNITS: readonly (readonly [ending: RegExp, unit: string])[] = [
  [/_seconds(_total)?$/, "s"],
  [/_bytes(_total)?$/, "By"],
];

function unitOf(name: string): { readonly unit?: string } {
  const unit = UNITS.find(([ending]) => ending.test(name))?.[1];
  return unit === undefined ? {} : { unit };
}

/**
 * Forwards every histogram value to OpenTelemetry, which cannot collect finished buckets.
 *
 * @param meter The OpenTelemetry meter.
 */
export function createOtelObserver(meter: Meter): MetricObserver {
  return {
    histogram: ({ name, help, bounds }) => {
      const histogram = meter.createHistogram(name, {
        description: help,
        ...unitOf(name),
        advice: { explicitBucketBoundaries: [...bounds] },
      });
      return (value, labels) => histogram.record(value, labels);
    },
  };
}

/**
 * Registers all counters and gauges for collection by the exporter.
 *
 * @param meter The OpenTelemetry meter.
 * @param read Reads all counters and gauges, including those without a value.
 */
export function exportMetrics(
  meter: Meter,
  read: () => readonly MetricSamples[],
): void {
  const instruments = new Map<string, ObservableInstrument>(
    read().map(({ name, help, type }) => {
      const options = { description: help, ...unitOf(name) };
      return [
        name,
        type === "counter"
          ? meter.createObservableCounter(name, options)
          : meter.createObservableGauge(name, options),
      ];
    }),
  );
  meter.addBatchObservableCallback((result) => {
    for (const { name, readings } of read()) {
      const instrument = instruments.get(name);
      if (!instrument) continue;
      for (const { labels = {}, value } of readings) {
        if (Number.isFinite(value)) result.observe(instrument, value, labels);
      }
    }
  }, [...instruments.values()]);
}

/** Encodes a trace context. */
function encodeTraceContext(
  { traceId, spanId, traceFlags }: SpanContext,
): Uint8Array {
  const bytes = new Uint8Array(TRACE_CONTEXT_BYTES);
  bytes.set(Uint8Array.fromHex(traceId), 0);
  bytes.set(Uint8Array.fromHex(spanId), 16);
  bytes[24] = traceFlags;
  return bytes;
}

/** Decodes a trace context. */
function decodeTraceContext(bytes: Uint8Array): SpanContext {
  return {
    traceId: bytes.subarray(0, 16).toHex(),
    spanId: bytes.subarray(16, 24).toHex(),
    traceFlags: bytes[24] ?? 0,
  };
}
