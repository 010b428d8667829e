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
    "The cluster is healthy if no finding is a problem. A notice requires no action",
  ),
  is_work: v.optional(
    described(
      v.boolean(),
      "Set if the finding is part of a bootstrap, join or switchover that is progressing normally",
    ),
  ),
  check: described(v.string(), "The check under which pgraft ctl health doctor lists the finding"),
  member_id: described(v.nullable(UINT), "The ID of the affected node; null for the whole cluster"),
  member: v.nullable(v.string()),
  subject: v.optional(
    described(v.string(), "The affected object if it is not tied to one node, such as a subscription"),
  ),
  since_ms: described(v.number(), "When the condition began or, if unknown, when this node first detected it"),
  title: described(v.string(), 'A short summary that can follow the words "Writable, but"'),
  text: described(v.string(), "The cause and its impact"),
  command: described(v.string(), "A command that fixes or diagnoses the problem. Uppercase words are placeholders"),
});
/** The result of one health rule, before results are grouped by their cause. */
export type SymptomJson = JsonOf<typeof SYMPTOM_SCHEMA>;

/** A symptom that no other explains, such as a full disk, together with the symptoms that it causes. */
export const FINDING_SCHEMA = v.object({
  ...SYMPTOM_SCHEMA.entries,
  consequences: described(
    v.array(SYMPTOM_SCHEMA),
    "Findings caused by this one. The text lists them, and the severity is the highest among them and this finding",
  ),
});
/** Something that is wrong, or worth knowing. The rules are in server/health. */
export type FindingJson = JsonOf<typeof FINDING_SCHEMA>;
