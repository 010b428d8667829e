import {
  type Entry,
  operationBytesOf,
  type RaftStateMachine,
} from "../../raft/mod.ts";
import { traceContextOf } from "../state/mod.ts";
import {
  type Otel,
  type OtelAttributes,
  type OtelContext,
  type Span,
  SPAN_KEY,
  SPAN_KIND,
  SPAN_STATUS_ERROR,
  type SpanContext,
} from "./otel.ts";
import { decodeTraceContext, encodeTraceContext } from "./trace_context.ts";

/** The maximum number of entries traced at once. Beyond it the oldest are dropped. */
const MAX_TRACED_ENTRIES = 8192;

/** The spans of one proposal on the node that received it. */
export interface ProposalTrace {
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
  machine<M extends RaftStateMachine>(machine: M): M;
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
      ...machine,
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
