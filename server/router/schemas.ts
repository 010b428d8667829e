/**
 * The schemas of the router's HTTP API: the operator's routes, and the requests of standalone routers.
 *
 * @module
 */
import * as v from "valibot";
import {
  type Contracts,
  EMPTY_BODY,
  type JsonOf,
  MEMBER_ID_FIELD,
  stringParameter,
} from "../platform/http/contract.ts";
import { described, MISSING, responseSchema, UINT } from "../platform/http/schemas.ts";
import { CONNECT_FAILURES, MAX_REPORTED_SERVERS, TARGET_RESULTS } from "./data_path/connect_failure.ts";
import { MOVE_RISKS_RESPONSE } from "./search/schemas.ts";
import { SELF_TEST_SCHEMA } from "./self_test/schemas.ts";

/** The end of the range of `Date`. */
const MAX_DATE_MS = 8.64e15;
const NAME = v.pipe(v.string(), v.maxLength(200));
const TEXT = v.pipe(v.string(), v.maxLength(8192));
/** `quiet_timeout`, the inspection of idle sessions and `hold_timeout` at their highest, and some slack. */
const MAX_TIME_TO_HOLD_MS = 231_000;

/** Validates a `SessionAnswer` from a standalone router. */
const SESSION_ANSWER = v.object({
  survey: v.array(v.object({ reason: NAME, text: TEXT, count: UINT })),
  clients: v.record(NAME, NAME),
  isTaken: v.boolean(),
  members: v.array(MEMBER_ID_FIELD),
  checks: v.optional(v.pipe(
    v.array(v.object({ member: MEMBER_ID_FIELD, result: v.picklist(TARGET_RESULTS) })),
    v.maxLength(MAX_REPORTED_SERVERS),
  )),
});

/** A standalone router's long poll for routes. The response is `RouterUpdate` in router_update.ts. */
export const POLL_BODY = v.object({
  /** A random ID of the router's process. */
  router: NAME,
  /** The feature levels of its version. */
  levels: v.object({ min: UINT, max: UINT }),
  /** The host to which it has sent this request. Absent if it may have used a proxy, and in an older release. */
  apiHost: v.optional(TEXT),
  /** Orders the router's requests. */
  sequence: UINT,
  /** The version of the routes that the router has from this node. Empty asks for an immediate response. */
  version: NAME,
  /** Whether the routes must first be confirmed by a quorum. */
  confirm: v.boolean(),
  /** Whether it follows this node's routes. Only that node asks about its sessions, so none is counted twice. */
  follows: v.boolean(),
  /** When the certificate that it presents to clients expires. */
  certificateExpiresAtMs: v.optional(v.pipe(UINT, v.maxValue(MAX_DATE_MS))),
  /** The result of its self-tests. An older release sends none. */
  selfTest: v.optional(SELF_TEST_SCHEMA),
  /** Its version of pgraft. An older release sends none. */
  release: v.optional(NAME),
  /** The number of its client connections. An older release sends none. */
  sessions: v.optional(UINT),
  /** Set in its last request, when it stops cleanly. */
  goodbye: v.optional(v.boolean()),
  /** Its progress in pausing sessions for a planned stop, such as a switchover. Null before it listens. */
  report: v.nullable(v.object({
    /** The ID of the stop; null if the router knows of none. */
    stop: v.nullable(TEXT),
    stage: v.picklist(["waiting", "quiet", "holding", "held"]),
    /** How long the stop should wait for this router. */
    patienceMs: v.pipe(UINT, v.maxValue(MAX_TIME_TO_HOLD_MS)),
  })),
  /** The standbys that its read-only port avoids. An older release sends none. */
  unreachableStandbys: v.optional(v.pipe(
    v.array(v.object({ member: MEMBER_ID_FIELD, failure: v.picklist(CONNECT_FAILURES) })),
    v.maxLength(MAX_REPORTED_SERVERS),
  )),
  /** The answers to the queries in earlier responses. */
  answers: v.array(v.object({ id: UINT, answer: SESSION_ANSWER })),
});
/** A standalone router's long poll. */
export type RouterPoll = JsonOf<typeof POLL_BODY>;

/** Validates a `LoopQuestion` from a standalone router. data_path/questions.ts describes each kind. */
export const QUESTION_BODY = v.variant("kind", [
  v.object({
    kind: v.literal("verifier"),
    member: MEMBER_ID_FIELD,
    user: NAME,
    clientHost: v.optional(NAME),
    proof: v.variant("kind", [
      v.object({ kind: v.literal("scram"), authMessage: TEXT, proof: TEXT }),
      v.object({ kind: v.literal("md5"), salt: NAME, message: TEXT }),
    ]),
  }),
  v.object({ kind: v.literal("search"), member: MEMBER_ID_FIELD, database: NAME }),
  v.object({ kind: v.literal("sync_waiters"), member: MEMBER_ID_FIELD }),
  v.object({ kind: v.literal("cancel"), pid: v.number(), key: TEXT }),
]);

const ROUTER_RESPONSE = responseSchema("The router of this node", {
  threads: described(v.array(UINT), "Number of clients per thread"),
  drained: v.boolean(),
  has_quorum: described(v.boolean(), "Whether a quorum confirmed this node's state within the election timeout"),
  epoch: described(UINT, "Sequence number of the primary change that read-write routing follows; 0 for none"),
  waiting_reason: described(v.nullable(v.string()), "Why read-write clients are waiting"),
  sessions: v.array(v.object({
    port: v.picklist(["read_write", "read_only"]),
    node: UINT,
    role: v.picklist(["primary", "standby"]),
    epoch: UINT,
    count: UINT,
  })),
  connecting: described(UINT, "Clients that are still establishing their connection"),
  waiting: UINT,
  longest_wait_ms: UINT,
  accepted: UINT,
  refused: described(v.record(v.string(), UINT), "Rejected connections, by reason"),
  terminated: described(v.record(v.string(), UINT), "Sessions terminated by the router, by reason"),
  moved: described(UINT, "Sessions moved to another server after a switchover or restart"),
  pending_cancels: described(UINT, "Cancel requests that are delayed or in progress"),
  delayed_cancels: described(UINT, "Cancel requests delayed because a commit was waiting for standbys"),
  dropped_cancels: described(UINT, "Cancel requests dropped because of an unknown key or too many requests"),
  bytes_from_clients: UINT,
  bytes_from_servers: UINT,
});
/** A router's state and statistics. */
export type RouterJson = JsonOf<typeof ROUTER_RESPONSE>;

/** Public, because a new router must verify a node before it sends its token. */
export const CA_RESPONSE = responseSchema("How clients verify this node's API", {
  scheme: v.picklist(["http", "https"]),
  certificate: described(
    v.nullable(v.string()),
    "The root CA as PEM; null without TLS, or if the node does not have it",
  ),
});

const UNREACHABLE_TARGET = v.object({
  target_id: described(UINT, "A standby that a switchover may promote"),
  other_site: described(v.nullable(v.string()), "The standby's site; null if it is the primary's"),
  node_id: described(UINT, "The node that runs the router, or that the standalone router follows"),
  standalone: described(
    v.nullable(v.object({ caller: v.string(), address: v.string() })),
    "A standalone router's token name and address; null for the node's own router",
  ),
  reason: described(
    v.picklist(["unknown", ...CONNECT_FAILURES]),
    "unknown: the router did not try, as in an older release",
  ),
  text: v.string(),
});
/** A router that has not connected to a standby that a switchover may promote. */
export type UnreachableTargetJson = JsonOf<typeof UNREACHABLE_TARGET>;

/** What the contracts for draining and resuming share. */
const DRAIN = {
  access: "operate",
  body: EMPTY_BODY,
  response: ROUTER_RESPONSE,
  isIdempotent: true,
  isLocal: true,
} as const;

/** The contracts of the operator's routes. routes.ts has their handlers. */
export const ROUTER_API = {
  "GET /v1/router": {
    access: "read",
    summary: "Get the status and statistics of this node's router",
    response: ROUTER_RESPONSE,
  },
  "GET /v1/ca": { access: "open", summary: "Get the CA certificate of the API", response: CA_RESPONSE },
  "GET /v1/routers": {
    access: "read",
    summary: "List router addresses for applications",
    response: responseSchema("The routers of all nodes but read replicas, including nodes that are down", {
      routers: v.array(v.object({ host: v.string(), read_write: v.nullable(UINT), read_only: v.nullable(UINT) })),
      public_host: described(
        v.nullable(v.string()),
        "The setting `router.public_host`, which leads to any of the routers",
      ),
      ca_file: described(
        v.nullable(v.string()),
        "Path on this node of the CA file for the routers' certificates; null without TLS",
      ),
      failover_timeout_ms: described(
        UINT,
        "The cluster's `failover_timeout`; client TCP timeouts should be longer",
      ),
    }),
  },
  "POST /v1/router/preflight": {
    isDryRun: () => true,
    access: "operate",
    summary:
      "Check which sessions on all routers would survive a switchover, and whether the routers reach its targets",
    body: EMPTY_BODY,
    response: responseSchema("Expected effect of a switchover on the primary's sessions", {
      movable: described(UINT, "Sessions that would move to the new primary"),
      unmovable: v.array(
        v.object({
          reason: v.string(),
          text: described(v.string(), "Why the sessions cannot be moved to another server"),
          count: UINT,
        }),
      ),
      unreachable_targets: v.optional(described(
        v.array(UNREACHABLE_TARGET),
        "The routers that cannot connect to a possible new primary. They never prevent a switchover",
      )),
      missing: described(
        v.array(MISSING.item),
        "The nodes that could not be queried, and the standalone routers that did not respond to a node",
      ),
    }),
  },
  "GET /v1/router/risks": {
    access: "operate",
    summary: "List session migration blockers, and unlogged relations that a primary change would empty",
    params: { from: stringParameter("The first database to examine") },
    response: MOVE_RISKS_RESPONSE,
  },
  "POST /v1/router/drain": { ...DRAIN, summary: "Stop accepting new connections on this node's router" },
  "POST /v1/router/resume": { ...DRAIN, summary: "Resume accepting connections on this node's router" },
} satisfies Contracts;
