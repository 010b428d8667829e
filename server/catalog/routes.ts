/**
 * The HTTP handlers for users, databases and extensions. Any node accepts a request, validates it, and forwards the SQL
 * work to the primary.
 *
 * @module
 */
import { takesPartInFailover } from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import { MemberCall } from "../platform/member_call.ts";
import { requirePrimaryId } from "../status/service.ts";
import { type CatalogChange, changeCatalog, MAX_CATALOG_CHANGE_MS } from "./changes.ts";
import { examineDrop } from "./drop.ts";
import type { ExtensionWatch } from "./extension_watch.ts";
import { type ExtensionInventory, membersWithout, planExtension, queryExtensions } from "./extensions.ts";
import { PREWARM } from "./prewarm.ts";
import { type Drop, inDatabase, queryDatabases, queryUsers } from "./queries.ts";
import { CATALOG_API } from "./schemas.ts";

const QUERY_TIMEOUT_MS = 15_000;
/** PostgreSQL would truncate a longer name, which could then match another object. */
const MAX_NAME_BYTES = 63;
const SCRAM_VERIFIER = /^SCRAM-SHA-256\$[1-9]\d{3,6}:[A-Za-z0-9+/]{22}==\$[A-Za-z0-9+/]{43}=:[A-Za-z0-9+/]{43}=$/;

/** Registers the peer requests that run the SQL, and returns the routes. */
export function catalogRoutes(ha: Ha, watch: ExtensionWatch): Route[] {
  const { node } = ha;
  const { superuser } = node.config.postgresql;
  const users = new MemberCall(node, "users", (_input: null) => ha.inspect(queryUsers));
  const databases = new MemberCall(node, "databases", (_input: null) => ha.inspect(queryDatabases));
  const extensions = new MemberCall(
    node,
    "extensions",
    (database: string) => inDatabase(requireRunning(ha), database, queryExtensions),
    { timeoutMs: QUERY_TIMEOUT_MS },
  );
  const dropPreviews = new MemberCall(
    node,
    "examine_drop",
    (drop: Drop) => inDatabase(ha.requireQueryable(), drop.database, (query) => examineDrop(query, drop)),
    { timeoutMs: QUERY_TIMEOUT_MS },
  );
  const changes = new MemberCall(
    node,
    "change_catalog",
    async (change: CatalogChange) => {
      await changeCatalog(ha.requireQueryable(), change);
      // Cache warming then starts or stops at once, instead of at the next scan.
      if ("database" in change && change.name === PREWARM) await watch.refreshDatabase(change.database);
      return null;
    },
    { timeoutMs: MAX_CATALOG_CHANGE_MS, isChange: true },
  );

  /** Validates a change, and has the primary execute it. */
  async function applyOnPrimary(call: RouteCall, request: CatalogChange): Promise<{ name: string }> {
    const why = whyInvalid(request);
    if (why !== null) throw new Problem("bad_request", why);
    const id = await requirePrimaryId(ha, call);
    // Record that the call has begun, so that it can no longer be cancelled. This throws if it already was.
    await node.internal.beginCall(call.deadline);
    await changes.ask(id, request);
    return { name: request.name };
  }

  /** Collects the available extensions of every database node. */
  async function collectExtensions(call: RouteCall, database: string): Promise<ExtensionInventory> {
    const id = await requirePrimaryId(ha, call);
    const primary = await extensions.ask(id, database);
    const standbys = node.members().filter((member) => member.kind === "database" && member.id !== id);
    // Query the standbys in `postgres`: they may not have replayed a new database yet, and the files are the same.
    const { answers, missing } = await extensions.callEach(standbys, "postgres", (id) => ha.reports.isLost(id));
    return { primary, members: [{ node_id: id, answer: primary }, ...answers], missing };
  }

  /** Whether pgraft depends on the object. */
  function isProtected({ kind, name }: Drop): boolean {
    if (kind === "database") return ["postgres", "template0", "template1"].includes(name);
    if (kind === "extension") return ["pgraft", "plpgsql"].includes(name);
    return name === superuser || name.startsWith("pgraft_");
  }

  return bindRoutes(CATALOG_API, {
    "GET /v1/users": async (_input, call) => ({ users: await users.ask(await requirePrimaryId(ha, call), null) }),
    "GET /v1/databases": async (_input, call) => ({
      databases: await databases.ask(await requirePrimaryId(ha, call), null),
    }),
    "POST /v1/users": ({ body }, call) => {
      if (body.alter_only && body.name === superuser && !body.superuser) {
        throw new Problem(
          "conflict",
          `User ${superuser} must remain a superuser, because pgraft connects as this user`,
        );
      }
      const { alter_only: alter, ...user } = body;
      return applyOnPrimary(call, { kind: "create_user", ...user, alter });
    },
    "POST /v1/users/password": ({ body }, call) => applyOnPrimary(call, { kind: "set_password", ...body }),
    "POST /v1/databases": ({ body: { name, owner = superuser, alter_only: alter } }, call) =>
      applyOnPrimary(call, { kind: "create_database", name, owner, alter }),
    "GET /v1/extensions": async ({ database }, call) => {
      const inventory = await collectExtensions(call, database || "postgres");
      const listed = inventory.primary.offered.map((offered) => {
        const { requires: _requires, hasLibrary: _hasLibrary, ...publicFields } = offered;
        return { ...publicFields, missing_on: membersWithout(inventory, offered) };
      });
      return { extensions: listed, missing: inventory.missing };
    },
    "POST /v1/extensions": async ({ body, dry_run: isDryRun }, call) => {
      const inventory = await collectExtensions(call, body.database);
      // A read replica is never promoted, so it need not respond. If it lacks the files, its status says so later.
      const missing = inventory.missing.filter(({ node_id }) => takesPartInFailover(ha.state().members.get(node_id)));
      const plan = planExtension({ ...inventory, missing }, body, ha.node.nameOf);
      if (isDryRun) return plan;
      if (plan.nodes_to_restart.length > 0) {
        const libraries = plan.required_libraries.join(", ");
        throw new Problem(
          "conflict",
          `PostgreSQL on ${plan.nodes_to_restart.map(ha.node.nameOf).join(", ")} has not loaded ${libraries}: ` +
            "see pgraft ctl config show, and run pgraft ctl database extension add again",
        );
      }
      await applyOnPrimary(call, { kind: "create_extension", name: body.name, database: body.database });
      return plan;
    },
    "POST /v1/drop": async ({ body, dry_run: isDryRun }, call) => {
      // Users and databases are shared objects, and a database cannot be dropped from a session within it.
      const drop = { ...body, database: body.kind === "extension" ? body.database : "postgres" };
      if (isProtected(drop)) {
        throw new Problem("conflict", `Cannot drop ${drop.kind} ${drop.name}, because pgraft requires it`);
      }
      // The preview also runs before a real drop, because it throws if something prevents the drop.
      const effects = await dropPreviews.ask(await requirePrimaryId(ha, call), drop);
      if (!isDryRun) await applyOnPrimary(call, { kind: "drop", name: drop.name, database: drop.database, drop });
      return { name: drop.name, effects };
    },
  });
}

/** Returns the instance for a query. Without a server, as during a clone, a connection would fail with `ENOENT`. */
function requireRunning(ha: Ha): Instance {
  const instance = ha.requireQueryable();
  if (instance.processes.isOccupied()) return instance;
  throw new Problem("conflict", "PostgreSQL is not running; see pgraft ctl status");
}

function isValidName(name: string): boolean {
  const hasControlCharacter = /\p{Cc}/u.test(name);
  return !hasControlCharacter && new TextEncoder().encode(name).length <= MAX_NAME_BYTES;
}

/** Returns why a change is invalid, or null if it is valid. */
function whyInvalid(change: CatalogChange): string | null {
  const names = [change.name];
  if ("owner" in change) names.push(change.owner);
  if (!names.every(isValidName)) {
    return `A name must not exceed ${MAX_NAME_BYTES} bytes or contain control characters`;
  }

  // The remaining checks concern the changes that set a role's password.
  if (!("verifier" in change)) return null;
  if (change.name.startsWith("pgraft_")) {
    return "Roles that begin with pgraft_ are managed by pgraft; choose another name";
  }
  return SCRAM_VERIFIER.test(change.verifier)
    ? null
    : "verifier: must be a SCRAM-SHA-256 verifier, not a plaintext password";
}
