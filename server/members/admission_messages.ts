/**
 * The two messages with which `pgraft init --join` redeems a join token. Both are encrypted with the token's key, and
 * validated by their receiver. admission.ts is the server, and local/join_client.ts the client.
 *
 * @module
 */
import * as v from "valibot";
import { NAME_TYPE } from "../platform/config/sections/value_types.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { MACHINE } from "../postgres/tuning.ts";

/** A value that `pgraft init` writes to the configuration file as root. A line break would inject a setting. */
const SINGLE_LINE = v.pipe(v.string(), v.regex(/^.+$/));
const OPTIONAL_NAME = v.optional(v.pipe(v.string(), v.check((text) => NAME_TYPE.parse(text).ok)));
const PLACE = v.object({ zone: OPTIONAL_NAME, site: OPTIONAL_NAME, isReplica: v.optional(v.literal(true)) });

/** What a new node sends, encrypted with its token. */
export const ADMISSION_REQUEST = v.object({
  /** The same in every retry of one `pgraft init`. */
  attempt: v.pipe(v.string(), v.uuid()),
  name: v.optional(v.string()),
  /** The name that it takes if it has no `name`, and no member has this one. */
  preferredName: OPTIONAL_NAME,
  raftAddress: v.string(),
  /** Its resources, which are checked against the cluster's PostgreSQL parameters. */
  machine: v.optional(MACHINE),
  place: v.optional(PLACE),
  /** The further names that its certificate must have. */
  tlsNames: v.optional(v.array(v.string())),
  /** The kind of the new node, if it replaces the member of the same name. */
  replacesAs: v.optional(v.picklist(["database", "witness"])),
  /** Its wall-clock time, to detect clock skew. */
  nowMs: v.number(),
  /** The range of cluster feature levels that its version supports. */
  levels: v.optional(v.object({ min: v.number(), max: v.number() })),
});

/** What a member responds, encrypted with the token. */
export const ADMISSION = v.object({
  /** Echoes the request's `attempt`. */
  attempt: v.string(),
  nodeId: v.number(),
  /** The preferred name, if it is free. */
  name: OPTIONAL_NAME,
  clusterName: SINGLE_LINE,
  /** The Raft addresses of the other members. */
  peers: v.array(SINGLE_LINE),
  superuser: SINGLE_LINE,
  /** The node's failure domains, including those that it inherits from the node that it replaces. */
  place: PLACE,
  /** The cluster secret, with which the node authenticates when it asks to join. */
  secret: v.string(),
  caCertificates: v.string(),
  caKey: v.string(),
  tlsNames: v.array(SINGLE_LINE),
  /** The paths of the operator's certificate for PostgreSQL. Null without TLS, and absent with pgraft's certificate. */
  postgresTls: v.nullish(v.object({ cert: SINGLE_LINE, key: SINGLE_LINE, ca: SINGLE_LINE })),
  warning: v.optional(v.string()),
});

/** A new node's request. */
export type AdmissionRequest = JsonOf<typeof ADMISSION_REQUEST>;

/** All that a new node needs to join. */
export type Admission = JsonOf<typeof ADMISSION>;
