import * as v from "valibot";
import { type Contracts, EMPTY_BODY, type JsonOf, stringParameter } from "../platform/http/contract.ts";
import { described, MISSING, responseSchema, UINT } from "../platform/http/schemas.ts";

export const MOVE_RISKS_RESPONSE = responseSchema(
  "What a change of primary would empty, and what keeps all sessions of a database from moving",
  {
    unlogged: described(
      v.array(v.object({
        database: v.string(),
        relation: v.string(),
        bytes: UINT,
        cache: described(v.boolean(), "Whether pgraft.unlogged_caches names it"),
      })),
      "The unlogged relations that have content, the largest first",
    ),
    obstacles: v.array(v.object({
      database: v.string(),
      reason: v.string(),
      text: described(v.string(), 'It continues the words "a session that"'),
    })),
    unexamined: v.array(v.object({ database: v.string(), why: v.string() })),
    next: described(v.nullable(v.string()), "The first database for which no time was left; ask again with it as from"),
  },
);

const ROUTER_RESPONSE = responseSchema("The router of this node", {
  threads: described(v.array(UINT), "The number of clients of each thread"),
  drained: v.boolean(),
  in_contact: described(v.boolean(), "Whether a majority confirmed this node's state within the election timeout"),
  epoch: described(UINT, "The epoch of the read-write sessions; 0 for none"),
  why_waiting: described(v.nullable(v.string()), "Why read-write clients wait"),
  sessions: v.array(v.object({
    port: v.picklist(["read_write", "read_only"]),
    node: UINT,
    role: v.picklist(["primary", "standby"]),
    epoch: UINT,
    count: UINT,
  })),
  opening: described(UINT, "Clients that have not finished their startup"),
  waiting: UINT,
  longest_wait_ms: UINT,
  longest_wait_ever_ms: described(UINT, "The longest wait that ended in a connection"),
  accepted: UINT,
  refused: described(v.record(v.string(), UINT), "Refused clients by reason"),
  ended: described(v.record(v.string(), UINT), "Sessions that the router ended, by reason"),
  moved: described(UINT, "Sessions that went on with another server after a planned stop"),
  cancels: described(UINT, "Cancel requests that are held or in progress"),
  held_cancels: described(UINT, "Cancel requests that were held because a commit waited for standbys"),
  dropped_cancels: described(UINT, "Cancel requests with an unknown key, or over the limit"),
  bytes_from_clients: UINT,
  bytes_from_servers: UINT,
});
/** A router's state and statistics. */
export type RouterJson = JsonOf<typeof ROUTER_RESPONSE>;

const DRAIN = {
  access: "operate",
  body: EMPTY_BODY,
  response: ROUTER_RESPONSE,
  isIdempotent: true,
  isLocal: true,
} as const;

export const ROUTER_API = {
  "GET /v1/router": {
    access: "read",
    summary: "The state and statistics of this node's router",
    response: ROUTER_RESPONSE,
  },
  "GET /v1/routers": {
    access: "read",
    summary: "Where applications connect",
    response: responseSchema("The routers of all members, also of those that are down", {
      routers: v.array(v.object({ host: v.string(), read_write: v.nullable(UINT), read_only: v.nullable(UINT) })),
      ca_file: described(v.nullable(v.string()), "The CA of their certificates on this node; null without TLS"),
    }),
  },
  "POST /v1/router/survey": {
    isDryRun: () => true,
    access: "operate",
    summary: "Ask the sessions of all routers whether they would outlive a switchover",
    body: EMPTY_BODY,
    response: responseSchema("What a switchover would do to the primary's sessions", {
      movable: described(UINT, "Sessions that would go on with the new primary"),
      ending: v.array(
        v.object({
          reason: v.string(),
          text: described(v.string(), 'It continues the words "a session that"'),
          count: UINT,
        }),
      ),
      missing: MISSING,
    }),
  },
  "GET /v1/router/risks": {
    access: "operate",
    summary: "The unlogged relations that a change of primary would empty, and what keeps sessions from moving",
    params: { from: stringParameter("The first database to examine") },
    response: MOVE_RISKS_RESPONSE,
  },
  "POST /v1/router/drain": { ...DRAIN, summary: "Take no new sessions on this node" },
  "POST /v1/router/resume": { ...DRAIN, summary: "Take sessions on this node again" },
} satisfies Contracts;
