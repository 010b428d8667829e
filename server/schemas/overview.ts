import * as v from "valibot";
import { CLUSTER_RESPONSE } from "./cluster.ts";
import { HISTORY_RECORD_SCHEMA } from "./failover.ts";
import { described, type JsonOf, responseSchema, UINT } from "./fields.ts";

const MEASURED = v.nullable(v.number());

const SAMPLE = v.object({
  at_ms: v.number(),
  writes: described(MEASURED, "Transactions that write, per second"),
  commit_ms: described(
    MEASURED,
    "The time for a small commit, with the wait for standbys",
  ),
  lag_bytes: described(
    MEASURED,
    "How far the slowest standby's replay is behind",
  ),
  sessions: described(MEASURED, "The clients' sessions on all members"),
});
/** The cluster at one moment. A value is null if it could not be measured. */
export type ChartSampleJson = JsonOf<typeof SAMPLE>;

export const CHARTS_RESPONSE = responseSchema(
  "The last hour, with a sample every five seconds",
  { samples: described(v.array(SAMPLE), "Oldest first") },
);

const TROUBLE = v.object({
  kind: v.string(),
  severity: described(
    v.picklist(["problem", "warning", "notice"]),
    "A notice asks for nothing",
  ),
  member_id: described(v.nullable(UINT), "Null for the whole cluster"),
  title: described(v.string(), 'It can follow the words "Writable, but"'),
  text: v.string(),
  command: described(v.string(), "What mends it, or finds its cause"),
  since_ms: described(
    v.number(),
    "When it began; if that is unknown, when this node first saw it",
  ),
});
/** Something that is wrong, or worth knowing. */
export type TroubleJson = JsonOf<typeof TROUBLE>;

const MEMBER = v.object({
  id: UINT,
  version: described(v.string(), "Of pgraft"),
  answers: described(v.boolean(), "Whether this node hears its pgraft"),
  sessions: v.nullable(UINT),
  connection_limit: v.nullable(UINT),
  disks: v.array(
    v.object({ path: v.string(), free_bytes: UINT, size_bytes: UINT }),
  ),
  router: described(
    v.nullable(v.object({
      waiting: described(UINT, "Clients that wait for a primary"),
      read_write: UINT,
      read_only: v.array(v.object({ node: UINT, count: UINT })),
    })),
    "Its sessions; null without a router",
  ),
});
/** A member's last measurements. */
export type MemberVitalsJson = JsonOf<typeof MEMBER>;

export const OVERVIEW_RESPONSE = responseSchema(
  "All that the page's first screen shows",
  {
    node: described(UINT, "The node that answers"),
    at_ms: v.number(),
    right: described(
      v.picklist(["read", "operate", "administer", "keys", "route"]),
      "The caller's right",
    ),
    summary: v.object({
      level: described(
        v.picklist(["ok", "warning", "down"]),
        "With a warning, clients can still write",
      ),
      text: v.string(),
      detail: v.string(),
    }),
    troubles: described(v.array(TROUBLE), "The worst first"),
    cluster: v.object(CLUSTER_RESPONSE.entries),
    members: v.array(MEMBER),
    origins: described(
      v.array(v.string()),
      "The members' APIs, as a browser can call them",
    ),
    change: described(
      v.nullable(HISTORY_RECORD_SCHEMA),
      "The newest change of primary, also while it is under way",
    ),
    sample: described(v.nullable(SAMPLE), "The newest sample of the charts"),
  },
);
/** The page's first screen. */
export type OverviewJson = JsonOf<typeof OVERVIEW_RESPONSE>;
