/**
 * The contracts of the routes for users, databases and extensions. The server validates requests against them, and
 * `pgraft ctl` takes its types from them.
 *
 * @module
 */
import * as v from "valibot";
import { booleanParameter, type Contracts, type JsonOf, stringParameter } from "../platform/http/contract.ts";
import { described, MISSING, responseSchema, UINT } from "../platform/http/schemas.ts";

const USERS_RESPONSE = responseSchema("The login roles, excluding pgraft's own", {
  users: v.array(v.object({
    name: v.string(),
    superuser: v.boolean(),
    createdb: v.boolean(),
    has_password: v.boolean(),
    salt: described(v.nullable(v.string()), "The salt of the SCRAM verifier (not secret)"),
    member_of: v.array(v.string()),
  })),
});
/** The users of PostgreSQL. */
export type UsersJson = JsonOf<typeof USERS_RESPONSE>["users"];

const FLAG = v.optional(v.boolean(), false);
const ALTER = described(FLAG, "Alter the existing user or database instead of creating one");

const DATABASES_RESPONSE = responseSchema("The databases, excluding templates", {
  databases: v.array(
    v.object({ name: v.string(), owner: v.string(), encoding: v.string(), collation: v.string(), sessions: UINT }),
  ),
});
/** The databases of PostgreSQL. */
export type DatabasesJson = JsonOf<typeof DATABASES_RESPONSE>["databases"];

const NAME = v.pipe(v.string(), v.nonEmpty());
/** Clients send the SCRAM verifier, so that the password never reaches the server. */
const PASSWORD_BODY = v.strictObject({ name: NAME, verifier: v.string() });
const DATABASE = v.optional(NAME, "postgres");

/** The fields that the routes with a dry run share. */
const CHANGE_WITH_DRY_RUN = {
  access: "administer",
  params: { dry_run: booleanParameter("Validate the request and report its effects without applying it") },
  isDryRun: (_body: string, query: URLSearchParams) => query.has("dry_run") && query.get("dry_run") !== "false",
  isLong: true,
} as const;

/** The fields that the routes which create or alter an object share. */
const CATALOG_CHANGE = {
  access: "administer",
  response: responseSchema("The change is committed and confirmed by the required synchronous standbys", {
    name: v.string(),
  }),
} as const;

/** The contracts by method and path. `routes.ts` has a handler for each. */
export const CATALOG_API = {
  "GET /v1/users": { access: "administer", summary: "List PostgreSQL users", response: USERS_RESPONSE },
  "GET /v1/databases": { access: "administer", summary: "List the databases", response: DATABASES_RESPONSE },
  "POST /v1/users": {
    ...CATALOG_CHANGE,
    summary: "Create a user from a SCRAM verifier",
    body: v.strictObject({
      ...PASSWORD_BODY.entries,
      superuser: FLAG,
      createdb: FLAG,
      alter_only: ALTER,
    }),
  },
  "POST /v1/users/password": {
    ...CATALOG_CHANGE,
    summary: "Set a user's password from a SCRAM verifier",
    body: PASSWORD_BODY,
  },
  "POST /v1/databases": {
    ...CATALOG_CHANGE,
    summary: "Create a database",
    body: v.strictObject({
      name: NAME,
      owner: described(v.optional(NAME), "The superuser if omitted, also with `alter_only`"),
      alter_only: ALTER,
    }),
  },
  "GET /v1/extensions": {
    access: "administer",
    summary: "List PostgreSQL extensions",
    params: { database: stringParameter("The database to check for installed extensions; postgres if omitted") },
    response: responseSchema("The extensions available on the primary", {
      extensions: v.array(v.object({
        name: v.string(),
        version: v.string(),
        installed: described(v.nullable(v.string()), "The installed version of the extension; null if not installed"),
        comment: v.nullable(v.string()),
        missing_on: described(v.array(UINT), "The nodes missing the files of the extension's default version"),
      })),
      missing: MISSING,
    }),
    isLong: true,
  },
  "POST /v1/extensions": {
    ...CHANGE_WITH_DRY_RUN,
    summary: "Create an extension whose files and preloaded libraries are on every database node",
    body: v.strictObject({ name: NAME, database: DATABASE, preload: FLAG }),
    response: responseSchema("The changes made, or planned in a dry run", {
      name: v.string(),
      created: described(v.array(v.string()), "The extension and its dependencies, excluding those already installed"),
      required_libraries: described(v.array(v.string()), "The libraries required in shared_preload_libraries"),
      shared_preload_libraries: described(v.string(), "The value of shared_preload_libraries on the primary"),
      nodes_to_restart: described(v.array(UINT), "The nodes that must restart to load the libraries"),
    }),
  },
  "POST /v1/drop": {
    ...CHANGE_WITH_DRY_RUN,
    summary: "Drop a user, a database, or an extension from a database",
    body: v.strictObject({
      kind: v.picklist(["user", "database", "extension"]),
      name: NAME,
      database: DATABASE,
      terminate_sessions: FLAG,
    }),
    response: responseSchema("The effects of the drop, actual or planned", {
      name: v.string(),
      effects: v.array(v.string()),
    }),
  },
} satisfies Contracts;
