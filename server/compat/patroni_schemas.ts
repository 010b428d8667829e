/**
 * The response schemas of Patroni's routes. Existing clients depend on these field names and types.
 *
 * @module
 */
import * as v from "valibot";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";

/** A response under construction, to which optional fields are still being added. */
export type Writable<T> = { -readonly [K in keyof T]: T[K] };

/** Patroni omits false fields. */
const FLAG = v.optional(v.boolean());
const TEXT = v.optional(v.string());
const LAG = v.optional(described(v.union([UINT, v.picklist(["unknown"])]), "In bytes"));
/** The fields that `/patroni` has in common with a member in `/cluster`. */
const MEMBER_FIELDS = {
  state: v.string(),
  timeline: v.optional(UINT),
  pending_restart: FLAG,
  scheduled_restart: v.optional(v.object({ schedule: v.string(), role: TEXT, restart_pending: FLAG })),
  tags: v.optional(described(v.record(v.string(), v.unknown()), "Tags with non-default values")),
};

export const PATRONI_NODE_RESPONSE = responseSchema("This node in Patroni's format", {
  ...MEMBER_FIELDS,
  role: v.picklist(["primary", "replica", "demoted", "uninitialized"]),
  postmaster_start_time: TEXT,
  server_version: v.optional(UINT),
  xlog: v.optional(v.object({
    location: v.optional(UINT),
    received_location: v.optional(UINT),
    replayed_location: v.optional(UINT),
    replayed_timestamp: v.optional(v.nullable(v.string())),
    paused: FLAG,
  })),
  replication: v.optional(v.array(v.object({
    usename: v.nullable(v.string()),
    application_name: described(v.string(), "The node name, if the client is a cluster node"),
    client_addr: v.nullable(v.string()),
    state: v.string(),
    sync_state: v.string(),
    sync_priority: UINT,
  }))),
  replication_state: TEXT,
  sync_standby: FLAG,
  quorum_standby: FLAG,
  cluster_unlocked: described(FLAG, "This node sees no available primary or no Raft leader"),
  pause: FLAG,
  dcs_last_seen: v.optional(
    described(UINT, "The current time, in seconds since the Unix epoch; absent without a Raft leader"),
  ),
  database_system_identifier: TEXT,
  patroni: v.object({ version: described(v.string(), "pgraft's version"), scope: v.string(), name: v.string() }),
});

export const PATRONI_CLUSTER_RESPONSE = responseSchema("The database nodes in Patroni's format", {
  members: v.array(v.object({
    name: v.string(),
    role: v.picklist(["leader", "sync_standby", "quorum_standby", "replica"]),
    ...MEMBER_FIELDS,
    api_url: TEXT,
    host: v.string(),
    port: UINT,
    receive_lsn: TEXT,
    receive_lag: LAG,
    replay_lsn: TEXT,
    replay_lag: LAG,
    lsn: TEXT,
    lag: LAG,
  })),
  pause: FLAG,
  scheduled_switchover: v.optional(v.object({ at: v.string(), from: TEXT, to: TEXT })),
  scope: v.string(),
});

export const PATRONI_HISTORY_RESPONSE = described(
  v.array(v.array(v.union([UINT, v.string()]))),
  "For each timeline that has ended, oldest first: its number, its last LSN, the reason, the time and the next primary",
);

export const PATRONI_CONFIG_RESPONSE = responseSchema(
  "The configuration in Patroni's format; only administrators see values and rules",
  {
    synchronous_mode: v.union([v.boolean(), v.picklist(["quorum"])]),
    synchronous_mode_strict: v.boolean(),
    maximum_lag_on_failover: v.optional(UINT),
    pause: FLAG,
    postgresql: v.object({
      parameters: v.record(v.string(), v.nullable(v.string())),
      pg_hba: v.optional(v.array(v.string())),
    }),
  },
);
