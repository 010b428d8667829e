import { parseByteSize } from "../../base/mod.ts";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { Route } from "../http/mod.ts";
import {
  type HighAvailability,
  postgresStatus,
  syncToJson,
  tagsToJson,
} from "../postgres/mod.ts";
import { Problem } from "../request/mod.ts";
import { ROLE_RESPONSE } from "../schemas/mod.ts";
import type { NodeContext } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  respondWith,
  type RouteParameter,
  stringParameter,
} from "./define_route.ts";

/** Every commit waits for a `sync` standby. A `quorum` standby is one of those that may confirm it. */
type ServedRole = "primary" | "sync" | "quorum" | "async";

const STANDBYS = ["sync", "quorum", "async"] as const;

/** Patroni's paths, what each asks for, and the roles that pass. */
const CHECKS:
  readonly (readonly [readonly string[], string, readonly ServedRole[]])[] = [
    [["/", "/primary", "/master", "/leader", "/read-write"], "the primary", [
      "primary",
    ]],
    [["/replica"], "a readable standby", STANDBYS],
    [["/read-only"], "the primary or a readable standby", [
      "primary",
      ...STANDBYS,
    ]],
    [["/sync", "/synchronous"], "a standby that every commit waits for", [
      "sync",
    ]],
    [
      ["/read-only-sync", "/read-only-synchronous"],
      "the primary or a standby that every commit waits for",
      ["primary", "sync"],
    ],
    [["/quorum"], "a standby that may confirm commits", ["sync", "quorum"]],
    [
      ["/read-only-quorum"],
      "the primary or a standby that may confirm commits",
      ["primary", "sync", "quorum"],
    ],
    [["/async", "/asynchronous"], "a standby that no commit waits for", [
      "async",
    ]],
    [
      ["/standby-leader"],
      "the leader of a standby cluster, which pgraft does not have",
      [],
    ],
  ];

const LAG_PARAMETER: RouteParameter<number> = {
  ...stringParameter(
    "How far a standby's replay may be behind the primary, such as 16MB",
  ),
  read(name, text): number {
    const bytes = text === null ? Infinity : parseByteSize(text);
    if (bytes !== null) return bytes;
    throw new Problem("bad_request", `${name}: expected a size, such as 16MB`);
  },
};

/** The unauthenticated role checks for load balancers. The HTTP status is the result. */
export function roleRoutes(context: NodeContext): Route[] {
  const checks = CHECKS.flatMap(([paths, words, roles]) =>
    paths.map((path) =>
      defineRoute({
        method: "GET",
        path,
        access: "open",
        summary: `Whether this node is ${words}`,
        query: { lag: LAG_PARAMETER },
        answers: jsonAnswers(ROLE_RESPONSE, [200, 503]),
        handle: ({ query: { lag } }, { query }) => {
          const role = isPrimary(context)
            ? "primary"
            : standbyRole(context, lag);
          const isOnlyForPrimary = roles.every((one) => one === "primary");
          const ok = role !== null && roles.includes(role) &&
            (isOnlyForPrimary || fitsQuery(context, role, query));
          return respondWith(ROLE_RESPONSE, { ok }, ok ? 200 : 503);
        },
      })
    )
  );
  return [...checks, readinessRoute(context)];
}

function readinessRoute(context: NodeContext): Route {
  return defineRoute({
    method: "GET",
    path: "/readiness",
    access: "open",
    summary: "Whether this node is the primary or a standby that has caught up",
    query: {
      lag: LAG_PARAMETER,
      mode: stringParameter("With `write`, WAL counts once it is received"),
    },
    answers: jsonAnswers(ROLE_RESPONSE, [200, 503]),
    handle: ({ query: { lag, mode } }) => {
      const limit = lag === Infinity
        ? context.machine.cluster().maximumLagBytes ?? lag
        : lag;
      const ok = isPrimary(context) ||
        streamsWithin(context, limit, mode === "write" ? "write" : "apply");
      return respondWith(ROLE_RESPONSE, { ok }, ok ? 200 : 503);
    },
  });
}

function streamsWithin(
  { id, ha }: NodeContext,
  maxLagBytes: number,
  mode: "write" | "apply",
): boolean {
  const own = ha();
  const report = own?.reports.report(id);
  if (
    !own || report?.state !== "streaming" || report.loginsRefused !== undefined
  ) return false;
  const { lagBytes, replayLagBytes } = postgresStatus(own, id);
  const unapplied = mode === "write" ? 0 : replayLagBytes ?? Infinity;
  return (lagBytes ?? Infinity) + unapplied <= maxLagBytes;
}

/** A node without a Raft leader may have lost the majority, and another node may become the primary. */
function isPrimary({ id, ha, machine, raft }: NodeContext): boolean {
  const own = ha();
  if (own === null || raft.leadership().leaderId === 0) return false;
  const { phase } = machine.cluster();
  return phase.kind === "open" &&
    currentPrimary(machine.cluster())?.id === id &&
    postgresStatus(own, id).open;
}

/** Null if this node is no standby that clients should read from. */
function standbyRole(
  context: NodeContext,
  maxLagBytes: number,
): ServedRole | null {
  const { id, ha, machine } = context;
  const own = ha();
  const member = machine.cluster().members.get(id);
  if (
    own === null || !member || member.maintenance || member.tags.noloadbalance
  ) return null;
  return streamsWithin(context, maxLagBytes, "apply")
    ? syncRoleOf(own, id)
    : null;
}

/** The part that the sync rule gives to a standby. */
export function syncRoleOf(
  ha: HighAvailability,
  id: number,
): typeof STANDBYS[number] {
  const rule = syncToJson(ha);
  if (!rule?.standbys.includes(id) || rule.required === 0) return "async";
  return rule.required < rule.standbys.length ? "quorum" : "sync";
}

/** Checks `tag_NAME=VALUE` and `replication_state`. */
function fitsQuery(
  { id, machine }: NodeContext,
  role: ServedRole,
  query: URLSearchParams,
): boolean {
  const member = machine.cluster().members.get(id);
  const tags = new Map(
    Object.entries(member ? tagsToJson(member.tags) : {}).map((
      [name, value],
    ) => [`tag_${name}`, String(value)]),
  );
  return [...query].every(([name, value]) => {
    if (name === "replication_state") {
      return role === "primary" || value === "streaming";
    }
    return !name.startsWith("tag_") || tags.get(name) === value.toLowerCase();
  });
}
