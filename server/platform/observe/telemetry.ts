import type {
  Attributes,
  Context,
  ContextManager,
  Meter,
  MeterProvider,
  MetricOptions,
  Observable,
  Span,
  SpanContext,
  Tracer,
  TracerProvider,
} from "@opentelemetry/api";
import { isObject } from "../../../base/mod.ts";
import { type Entry, type NodeId, operationBytesOf, type RaftStateMachine } from "../../../raft/mod.ts";
import { traceContextOf } from "../state/envelope.ts";
import type { HistogramMirror, ScrapedMetric } from "./metrics.ts";

/** The maximum number of entries traced at once. Beyond it the oldest are dropped. */
const MAX_TRACED_ENTRIES = 8192;
/** Values of the API's enums. Only its types are imported: Deno brings the implementation. */
const SPAN_KIND_INTERNAL = 0;
const SPAN_KIND_PRODUCER = 3;
/** The status of a span whose work failed. */
const SPAN_STATUS_ERROR = 2;
/** The key of the span in a context, as defined by the OpenTelemetry API. */
export const SPAN_KEY = Symbol.for("OpenTelemetry Context Key SPAN");

/** The global that Deno sets when OpenTelemetry is enabled. */
const API_KEY = Symbol.for("opentelemetry.js.api.1");

/** The spans of one proposal on the node that received it. */
interface ProposalTrace {
  /** The trace context for the log entry: 16 bytes of trace ID, 8 of span ID, and the flags. */
  readonly mark: Uint8Array;
  /** Ends the spans, with an error code or null on success. */
  ended(code: string | null): void;
}

interface TracedEntry {
  readonly parent: SpanContext;
  /** The commit span: only on the leader, until the entry is committed. */
  commit: Span | null;
}

/** The part of `Deno.telemetry` that pgraft uses. */
export interface Otel {
  readonly tracerProvider: TracerProvider;
  readonly meterProvider: MeterProvider;
  readonly contextManager: Pick<ContextManager, "active" | "with">;
}

/** Deno's built-in OpenTelemetry; null without `OTEL_DENO=true`. */
export function findOtel(): Otel | null {
  return API_KEY in globalThis ? Deno.telemetry : null;
}

/** Exports a node's metrics, and traces a request through forwarding, commit and the apply on every node. */
export class Telemetry {
  readonly #tracer: Tracer;
  readonly #meter: Meter;
  readonly #contexts: Otel["contextManager"];
  readonly #id: NodeId;
  /** The entries with a trace context that this process appended, by index. */
  readonly #entries = new Map<number, TracedEntry>();
  /** The spans of proposals being forwarded to the leader, by the span ID in their entries. */
  readonly #forwards = new Map<string, Span>();

  constructor(otel: Otel, id: NodeId, version: string) {
    this.#tracer = otel.tracerProvider.getTracer("pgraft", version);
    this.#meter = otel.meterProvider.getMeter("pgraft", version);
    this.#contexts = otel.contextManager;
    this.#id = id;
  }

  /** Makes the span that Deno has attached to a response of `node:http` the active one, while `handle` runs. */
  readonly serve = (response: object, handle: () => void): void => {
    const span = Object.getOwnPropertySymbols(response).map((key) => Reflect.get(response, key)).find(isSpan);
    this.#contexts.with(this.#contextWith(span), handle);
  };

  /** Deno creates the request's span, but does not know the route. */
  routed(method: string, route: string): void {
    const span = this.#activeSpan();
    span?.updateName(`${method} ${route}`);
    span?.setAttributes({ "pgraft.node.id": this.#id, "http.route": route });
  }

  answered(status: number): void {
    if (status >= 500) this.#activeSpan()?.setStatus({ code: SPAN_STATUS_ERROR });
  }

  propose(part: string, leaderId: NodeId): ProposalTrace {
    const leader = { "pgraft.leader.id": leaderId };
    const span = this.#start("pgraft.propose", null, { "pgraft.part": part, ...leader });
    const own = span.spanContext();
    if (leaderId !== this.#id) {
      this.#forwards.set(own.spanId, this.#start("pgraft.forward", own, leader, SPAN_KIND_PRODUCER));
    }
    return {
      mark: Uint8Array.of(...Uint8Array.fromHex(own.traceId + own.spanId), own.traceFlags),
      ended: (code) => {
        this.#endForward(own);
        if (code !== null) span.setStatus({ code: SPAN_STATUS_ERROR, message: code });
        span.end();
      },
    };
  }

  /** Entries are being appended to this node's log. */
  readonly appending = (entries: readonly Entry[], isLeader: boolean): void => {
    for (const entry of entries) {
      const { index, term } = entry;
      // This entry may overwrite an uncommitted entry of a former leader.
      this.#forget(index);
      const bytes = operationBytesOf(entry);
      const mark = bytes && traceContextOf(bytes);
      if (!mark) continue;
      const parent = {
        traceId: mark.subarray(0, 16).toHex(),
        spanId: mark.subarray(16, 24).toHex(),
        traceFlags: mark[24] ?? 0,
      };
      this.#endForward(parent);
      const commit = isLeader
        ? this.#start("pgraft.commit", parent, { "pgraft.entry.index": index, "pgraft.entry.term": term })
        : null;
      this.#entries.set(index, { parent, commit });
      if (this.#entries.size <= MAX_TRACED_ENTRIES) continue;
      const [oldest = 0] = this.#entries.keys();
      this.#forget(oldest);
    }
  };

  /** An entry is committed, and about to be applied. */
  readonly applying = ({ index }: Entry): void => {
    const known = this.#entries.get(index);
    known?.commit?.end();
    if (known) known.commit = null;
  };

  /** Wraps a state machine so that its applies are traced. */
  machine(machine: RaftStateMachine): RaftStateMachine {
    return {
      createSnapshot: (index) => machine.createSnapshot(index),
      restoreFromSnapshot: (index) => machine.restoreFromSnapshot(index),
      getLastAppliedIndex: () => machine.getLastAppliedIndex(),
      applyOperation: (operation, index, term) => {
        const known = this.#entries.get(index);
        this.#forget(index);
        const span = known && this.#start("pgraft.apply", known.parent, { "pgraft.entry.index": index });
        try {
          return machine.applyOperation(operation, index, term);
        } finally {
          span?.end();
        }
      },
    };
  }

  /** Forwards every value of a histogram, because OpenTelemetry cannot collect finished buckets. */
  readonly mirror: HistogramMirror = ({ name, help, bounds }) => {
    const histogram = this.#meter.createHistogram(name, {
      ...describeInstrument(name, help),
      advice: { explicitBucketBoundaries: [...bounds] },
    });
    return (value, labels) => histogram.record(value, labels);
  };

  /** Registers all counters and gauges for collection by the exporter. */
  exportMetrics(scrape: () => readonly ScrapedMetric[]): void {
    const instruments = new Map<string, Observable>();
    for (const { name, help, type } of scrape()) {
      if (type === "histogram") continue;
      const create = type === "counter" ? "createObservableCounter" : "createObservableGauge";
      instruments.set(name, this.#meter[create](name, describeInstrument(name, help)));
    }
    this.#meter.addBatchObservableCallback((result) => {
      for (const { name, pairs, value } of scrape().flatMap(({ samples }) => samples)) {
        const instrument = instruments.get(name);
        if (instrument && Number.isFinite(value)) result.observe(instrument, value, Object.fromEntries(pairs));
      }
    }, [...instruments.values()]);
  }

  #activeSpan(): Span | null {
    const span = this.#contexts.active().getValue(SPAN_KEY);
    return isSpan(span) ? span : null;
  }

  #contextWith(span: Pick<Span, "spanContext"> | undefined): Context {
    return this.#contexts.active().setValue(SPAN_KEY, span);
  }

  /** Without a parent, the span belongs to the active one. */
  #start(name: string, parent: SpanContext | null, attributes: Attributes, kind = SPAN_KIND_INTERNAL): Span {
    return this.#tracer.startSpan(
      name,
      { kind, attributes: { "pgraft.node.id": this.#id, ...attributes } },
      parent ? this.#contextWith({ spanContext: () => parent }) : this.#contexts.active(),
    );
  }

  /** A forward ends when its entry arrives from the leader, or the proposal ends. */
  #endForward({ spanId }: SpanContext): void {
    this.#forwards.get(spanId)?.end();
    this.#forwards.delete(spanId);
  }

  #forget(index: number): void {
    this.#entries.get(index)?.commit?.end();
    this.#entries.delete(index);
  }
}

function isSpan(value: unknown): value is Span {
  return isObject(value) && "updateName" in value;
}

function describeInstrument(name: string, description: string): MetricOptions {
  if (/_seconds(_total)?$/.test(name)) return { description, unit: "s" };
  return /_bytes(_total)?$/.test(name) ? { description, unit: "By" } : { description };
}
