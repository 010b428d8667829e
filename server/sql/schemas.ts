import * as v from "valibot";
import { type Contracts, integerParameter, type JsonOf, optionalIntegerParameter } from "../platform/http/contract.ts";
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
  "GET /v1/local-login": {
    access: "administer",
    summary: "Where a member's PostgreSQL has a socket on this machine",
    params: { node: optionalIntegerParameter(null, "The member; the primary if omitted", { min: 1 }) },
    response: responseSchema("How root and the node's OS user log in on this machine", {
      socket: described(
        v.nullable(v.object({ directory: v.string(), port: UINT })),
        "Null on a witness, and for a caller over TCP",
      ),
      superuser: v.string(),
    }),
  },
  "POST /v1/functions": {
    access: "administer",
    summary: "Install pgraft's SQL functions",
    body: v.strictObject({ database: v.optional(NAME, CONTROL_DATABASE) }),
    response: EXTENSION_RESPONSE,
    isLocal: true,
  },
} satisfies Contracts;
