import * as v from "valibot";
import type { JsonOf } from "../platform/http/schemas.ts";

/** Root writes these into a configuration, where a line break would add a setting. */
const LINE = v.pipe(v.string(), v.regex(/^.+$/));

/** What a new node sends, encrypted with its token. */
export const ADMISSION_REQUEST = v.object({
  /** The same in every retry of one `pgraft init`. */
  attempt: v.pipe(v.string(), v.uuid()),
  name: v.optional(v.string()),
  raftAddress: v.string(),
  nowMs: v.number(),
});

/** What a member responds, encrypted with the token. */
export const ADMISSION = v.object({
  attempt: v.string(),
  nodeId: v.number(),
  clusterName: LINE,
  peers: v.array(LINE),
  superuser: LINE,
  secret: v.string(),
  caCertificates: v.string(),
  caKey: v.string(),
  tlsNames: v.array(LINE),
});

/** A new node's request. */
export type AdmissionRequest = JsonOf<typeof ADMISSION_REQUEST>;

/** All that a new node needs to join. */
export type Admission = JsonOf<typeof ADMISSION>;
