import { parseByteSize } from "../../base/mod.ts";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { Route } from "../http/mod.ts";
import { postgresStatus, syncToJson, tagsToJson } from "../postgres/mod.ts";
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
  return CHECKS.flatMap(([paths, words, roles]) =>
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
  { id, ha, machine }: NodeContext,
  maxLagBytes: number,
): ServedRole | null {
  const own = ha();
  const member = machine.cluster().members.get(id);
  if (
    own === null || !member || member.maintenance || member.tags.noloadbalance
  ) return null;
  const report = own.reports.report(id);
  if (report?.state !== "streaming" || report.loginsRefused !== undefined) {
    return null;
  }
  const { lagBytes, replayLagBytes } = postgresStatus(own, id);
  if ((lagBytes ?? Infinity) + (replayLagBytes ?? Infinity) > maxLagBytes) {
    return null;
  }
  const rule = syncToJson(own);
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
