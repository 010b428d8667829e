import * as v from "valibot";
import { type Contracts, integerParameter, type JsonOf } from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";

export const CONTROL_DATABASE = "postgres";
const NAME = v.pipe(v.string(), v.nonEmpty(), v.maxLength(63));
const SQL_STATE = { raft_index: UINT, state: v.picklist(["waiting", "done", "failed"]) };

export const SQL_OPERATION_RESPONSE = responseSchema("The state of the statements", {
  ...SQL_STATE,
  kind: v.string(),
  sqlstate: v.nullable(v.string()),
  error: v.nullable(v.string()),
  database: v.string(),
  role: v.string(),
  sql: described(v.string(), "The statements, with literals redacted"),
  submitted_at: v.string(),
  finished_at: v.nullable(v.string()),
  epoch: v.nullable(UINT),
});

const EXTENSION_RESPONSE = responseSchema("The extension is installed", {
  database: v.string(),
  action: v.picklist(["created", "current", "newer", "standby"]),
  form: v.nullable(v.string()),
  version: v.nullable(v.string()),
  files: v.object({
    kind: v.picklist(["installed", "newer", "not_writable"]),
    directory: v.string(),
    version: v.nullable(v.string()),
    why: v.optional(v.string()),
  }),
});
/** The result of installing the extension. */
export type ExtensionJson = JsonOf<typeof EXTENSION_RESPONSE>;

export const SQL_API = {
  "POST /v1/sql": {
    access: "administer",
    summary: "Run statements once on the primary",
    body: v.strictObject({
      sql: v.pipe(v.string(), v.nonEmpty()),
      kind: v.optional(v.string(), "custom"),
      database: v.optional(NAME, CONTROL_DATABASE),
      role: v.optional(NAME),
      wait: v.optional(v.boolean(), true),
    }),
    status: 201,
    response: responseSchema("The statements are in the log", {
      ...v.partial(v.object(SQL_OPERATION_RESPONSE.entries)).entries,
      ...SQL_STATE,
    }),
  },
  "GET /v1/sql/:index": {
    access: "administer",
    summary: "The outcome of submitted statements",
    params: { index: integerParameter("The Raft index of the statements", { min: 1 }) },
    response: SQL_OPERATION_RESPONSE,
  },
  "POST /v1/extension": {
    access: "administer",
    summary: "Install the extension",
    body: v.strictObject({ database: v.optional(NAME, CONTROL_DATABASE) }),
    response: EXTENSION_RESPONSE,
    isLocal: true,
  },
} satisfies Contracts;
