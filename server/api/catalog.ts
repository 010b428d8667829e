import * as v from "valibot";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import type { CatalogChange } from "../inspect/mod.ts";
import { primaryToJson } from "../postgres/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  CATALOG_CHANGED_RESPONSE,
  DATABASES_RESPONSE,
  LOCAL_LOGIN_RESPONSE,
  USERS_RESPONSE,
} from "../schemas/mod.ts";
import { beginCall, createPartProposer } from "../state/mod.ts";
import { type NodeContext, requireHaForChange } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  jsonBody,
  respondWith,
} from "./define_route.ts";

/** PostgreSQL would cut a longer name, which could then be another's. */
const MAX_NAME_BYTES = 63;
const SCRAM_VERIFIER =
  /^SCRAM-SHA-256\$[1-9]\d{3,6}:[A-Za-z0-9+/]{22}==\$[A-Za-z0-9+/]{43}=:[A-Za-z0-9+/]{43}=$/;
const NAME = v.pipe(v.string(), v.nonEmpty());
const PASSWORD_BODY = v.strictObject({ name: NAME, verifier: v.string() });
const USER_BODY = v.strictObject({
  ...PASSWORD_BODY.entries,
  superuser: v.optional(v.boolean(), false),
  createdb: v.optional(v.boolean(), false),
});

/** The routes for PostgreSQL's users and databases. Any node passes them on to the primary. */
export function catalogRoutes(context: NodeContext): Route[] {
  const read = { method: "GET", access: "administer" } as const;
  const write = {
    method: "POST",
    access: "administer",
    answers: jsonAnswers(CATALOG_CHANGED_RESPONSE),
  } as const;
  return [
    {
      ...read,
      path: "/v1/users",
      summary: "List PostgreSQL's users",
      answers: jsonAnswers(USERS_RESPONSE),
      handle: async (call) =>
        respondWith(USERS_RESPONSE, {
          users: await context.askMember(
            await primaryId(context, call),
            "users",
            null,
          ),
        }),
    },
    {
      ...read,
      path: "/v1/databases",
      summary: "List the databases",
      answers: jsonAnswers(DATABASES_RESPONSE),
      handle: (call) => listDatabases(context, call),
    },
    {
      ...read,
      path: "/v1/local-login",
      summary: "Where this node's PostgreSQL has its socket",
      answers: jsonAnswers(LOCAL_LOGIN_RESPONSE),
      handle: () => localLogin(context),
    },
    defineRoute({
      ...write,
      path: "/v1/users",
      summary: "Create a user, given a SCRAM verifier",
      body: jsonBody(USER_BODY),
      handle: ({ body }, call) =>
        change(context, call, { kind: "create_user", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/users/password",
      summary: "Set a user's password, given a SCRAM verifier",
      body: jsonBody(PASSWORD_BODY),
      handle: ({ body }, call) =>
        change(context, call, { kind: "set_password", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/databases",
      summary: "Create a database",
      body: jsonBody(v.strictObject({ name: NAME, owner: v.optional(NAME) })),
      handle: ({ body: { name, owner = context.superuser } }, call) =>
        change(context, call, { kind: "create_database", name, owner }),
    }),
  ];
}

async function listDatabases(
  context: NodeContext,
  call: RouteCall,
): Promise<RouteResponse> {
  const databases = await context.askMember(
    await primaryId(context, call),
    "databases",
    null,
  );
  return respondWith(DATABASES_RESPONSE, { databases });
}

async function localLogin(
  { id, superuser, instance }: NodeContext,
): Promise<RouteResponse> {
  return respondWith(LOCAL_LOGIN_RESPONSE, {
    id,
    superuser,
    socket_directory: await instance()?.socketDir() ?? null,
  });
}

async function primaryId(
  context: NodeContext,
  call: RouteCall,
): Promise<number> {
  const ha = requireHaForChange(context, call);
  await ha.confirm();
  const primary = primaryToJson(ha);
  if (primary) return primary.id;
  throw new Problem(
    "conflict",
    "No primary is open; pgraft ctl explain says why",
  );
}

function whyInvalid(change: CatalogChange): string | null {
  const names = [change.name, ..."owner" in change ? [change.owner] : []];
  if (
    names.some((name) =>
      new TextEncoder().encode(name).length > MAX_NAME_BYTES ||
      /\p{Cc}/u.test(name)
    )
  ) {
    return `A name may have ${MAX_NAME_BYTES} bytes, and no control characters`;
  }
  if (change.kind === "create_database") return null;
  if (change.name.startsWith("pgraft_")) {
    return "Roles that begin with pgraft_ are managed by pgraft; choose another name";
  }
  return SCRAM_VERIFIER.test(change.verifier)
    ? null
    : "verifier: it must be a SCRAM-SHA-256 verifier, not the password itself";
}

async function change(
  context: NodeContext,
  call: RouteCall,
  wanted: CatalogChange,
): Promise<RouteResponse> {
  const why = whyInvalid(wanted);
  if (why !== null) throw new Problem("bad_request", why);
  const id = await primaryId(context, call);
  await beginCall(createPartProposer(context.raft), call.end);
  await context.askMember(id, "change_catalog", wanted);
  return respondWith(CATALOG_CHANGED_RESPONSE, { name: wanted.name });
}
