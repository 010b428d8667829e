/**
 * The API's description of a health finding: a root cause, and the symptoms that follow from it.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../../platform/http/contract.ts";
import { described, UINT } from "../../platform/http/schemas.ts";
import type { FindingCode } from "./finding_codes.ts";

/** The severities of a finding, from highest to lowest. Findings are sorted by their index in this list. */
export const SEVERITIES = ["problem", "warning", "notice"] as const;

/** Any string is accepted at run time, because a newer node may send a code that this version does not know. */
const FINDING_CODE = v.string() as v.GenericSchema<FindingCode>;

const SYMPTOM_SCHEMA = v.object({
  code: FINDING_CODE,
  severity: described(
    v.picklist(SEVERITIES),
    "The cluster is healthy exactly if there is no problem. A notice asks for nothing",
  ),
  is_work: v.optional(
    described(v.boolean(), "Set if it is part of a bootstrap, a join or a switchover that is on time"),
  ),
  check: described(v.string(), "The doctor's check that lists it"),
  member_id: described(v.nullable(UINT), "Null for the whole cluster"),
  member: v.nullable(v.string()),
  subject: v.optional(described(v.string(), "What it is about, if that can move to another member")),
  since_ms: described(v.number(), "When it began; if that is unknown, when this node first saw it"),
  title: described(v.string(), 'It can follow the words "Writable, but"'),
  text: described(v.string(), "The cause, and what comes of it"),
  command: described(v.string(), "What mends it, or finds its cause. Words in capitals are to be filled in"),
});
/** The result of one health rule, before results are grouped by their cause. */
export type SymptomJson = JsonOf<typeof SYMPTOM_SCHEMA>;

/** A symptom that no other explains, such as a full disk, together with the symptoms that it causes. */
export const FINDING_SCHEMA = v.object({
  ...SYMPTOM_SCHEMA.entries,
  consequences: described(
    v.array(SYMPTOM_SCHEMA),
    "What would be a finding without this cause. The text names them, and the severity is the worst of all",
  ),
});
/** Something that is wrong, or worth knowing. The rules are in server/health. */
export type FindingJson = JsonOf<typeof FINDING_SCHEMA>;
