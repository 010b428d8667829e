/**
 * The contracts of the HTTP routes for local logins and for installing the extension.
 *
 * @module
 */
import * as v from "valibot";
import { type Contracts, type JsonOf, optionalIntegerParameter } from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";

/** The database in which each cluster gets the extension automatically. */
export const CONTROL_DATABASE = "postgres";
/** PostgreSQL limits identifiers to 63 bytes. */
const DATABASE_NAME = v.pipe(v.string(), v.nonEmpty(), v.maxLength(63));

const EXTENSION_RESPONSE = responseSchema("The extension is installed", {
  database: v.string(),
  // Only "created" changes the database. Otherwise it has this version or a newer one, or is read-only.
  action: v.picklist(["created", "current", "newer", "standby"]),
  // "extension", or "plain" for functions created without the extension's files. Null on a standby.
  installed_as: v.nullable(v.string()),
  version: v.nullable(v.string()),
  files: v.object({
    kind: v.picklist(["installed", "newer", "not_writable"]),
    directory: v.string(),
    version: v.nullable(v.string()),
    reason: v.optional(v.string()),
  }),
});
/** The result of installing the extension. */
export type ExtensionJson = JsonOf<typeof EXTENSION_RESPONSE>;

export const SQL_API = {
  "GET /v1/local-login": {
    access: "administer",
    summary: "Get a local socket for connecting to PostgreSQL on a node",
    params: { node: optionalIntegerParameter(null, "Node ID; defaults to the primary", { min: 1 }) },
    response: responseSchema("Local connection parameters for root and the node's OS user", {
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
    body: v.strictObject({ database: v.optional(DATABASE_NAME, CONTROL_DATABASE) }),
    response: EXTENSION_RESPONSE,
    isLocal: true,
  },
} satisfies Contracts;
