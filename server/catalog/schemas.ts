/**
 * The contracts of the routes for users, databases and extensions. The server validates requests against them, and
 * `pgraft ctl` takes its types from them.
 *
 * @module
 */
import * as v from "valibot";
import { booleanParameter, type Contracts, type JsonOf, stringParameter } from "../platform/http/contract.ts";
import { described, MISSING, responseSchema, UINT } from "../platform/http/schemas.ts";

const USERS_RESPONSE = responseSchema("The roles that may log in, without those of pgraft", {
  users: v.array(v.object({
    name: v.string(),
    superuser: v.boolean(),
    createdb: v.boolean(),
    has_password: v.boolean(),
    salt: described(v.nullable(v.string()), "The salt of its SCRAM verifier, which every client is told"),
    member_of: v.array(v.string()),
  })),
});
/** The users of PostgreSQL. */
export type UsersJson = JsonOf<typeof USERS_RESPONSE>["users"];

const FLAG = v.optional(v.boolean(), false);
const ALTER = described(FLAG, "Change the one that exists, instead of creating it");

const DATABASES_RESPONSE = responseSchema("The databases, without templates", {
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
  params: { dry_run: booleanParameter("Only check, and say what would happen") },
  isDryRun: (_body: string, query: URLSearchParams) => query.has("dry_run") && query.get("dry_run") !== "false",
  isLong: true,
} as const;

/** The fields that the routes which create or alter an object share. */
const CATALOG_CHANGE = {
  access: "administer",
  response: responseSchema("The change is committed under the sync rule", {
    name: v.string(),
  }),
} as const;

/** The contracts by method and path. `routes.ts` has a handler for each. */
export const CATALOG_API = {
  "GET /v1/users": { access: "administer", summary: "List PostgreSQL's users", response: USERS_RESPONSE },
  "GET /v1/databases": { access: "administer", summary: "List the databases", response: DATABASES_RESPONSE },
  "POST /v1/users": {
    ...CATALOG_CHANGE,
    summary: "Create a user, given a SCRAM verifier",
    body: v.strictObject({
      ...PASSWORD_BODY.entries,
      superuser: FLAG,
      createdb: FLAG,
      alter: ALTER,
    }),
  },
  "POST /v1/users/password": {
    ...CATALOG_CHANGE,
    summary: "Set a user's password, given a SCRAM verifier",
    body: PASSWORD_BODY,
  },
  "POST /v1/databases": {
    ...CATALOG_CHANGE,
    summary: "Create a database",
    body: v.strictObject({ name: NAME, owner: v.optional(NAME), alter: ALTER }),
  },
  "GET /v1/extensions": {
    access: "administer",
    summary: "List PostgreSQL's extensions",
    params: { database: stringParameter("Where to look for installed ones; postgres if omitted") },
    response: responseSchema("The extensions that the primary has the files of", {
      extensions: v.array(v.object({
        name: v.string(),
        version: v.string(),
        installed: described(v.nullable(v.string()), "The version in the database"),
        comment: v.nullable(v.string()),
        missing_on: described(v.array(UINT), "The members without the files of that version"),
      })),
      missing: MISSING,
    }),
    isLong: true,
  },
  "POST /v1/extensions": {
    ...CHANGE_WITH_DRY_RUN,
    summary: "Create an extension, if every member has its files and has loaded what it needs",
    body: v.strictObject({ name: NAME, database: DATABASE, preload: FLAG }),
    response: responseSchema("What was done, or is to do", {
      name: v.string(),
      created: described(v.array(v.string()), "It and those that it requires, unless the database had them"),
      preload: described(v.array(v.string()), "The libraries that it needs in shared_preload_libraries"),
      libraries: described(v.string(), "That parameter on the primary"),
      restart: described(v.array(UINT), "The members that have not loaded them"),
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
    response: responseSchema("What went, or would go", { name: v.string(), effects: v.array(v.string()) }),
  },
} satisfies Contracts;
