/**
 * The routers in the cluster's status: the nodes' own, and the standalone ones that poll the nodes.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../platform/http/contract.ts";
import { described, UINT } from "../platform/http/schemas.ts";

const LAST_TEST = v.object({
  state: described(
    v.picklist(["passing", "failing", "intermittent", "pending", "drained", "unknown"]),
    "pending: there is no result yet. drained: the router runs no tests. unknown: its version reports no result",
  ),
  error: described(v.nullable(v.string()), "The error that a client would get, if tests fail"),
  age_ms: described(v.nullable(UINT), "The age of the last test when the router was measured; null if there was none"),
});
/** The result of a router's self-tests. */
export type LastTestJson = JsonOf<typeof LAST_TEST>;

const STANDALONE_ROUTER = v.object({
  id: described(v.string(), "Tells the routers of one token apart. It changes when the router restarts"),
  token: described(v.string(), "The name of its token"),
  address: described(v.string(), "The address from which it connects to the API"),
  lost_ms: described(
    v.nullable(UINT),
    "The time since it disappeared from all nodes without a goodbye; null while it is in contact",
  ),
  version: described(
    v.nullable(v.string()),
    "Its pgraft version; null if it reports none. This and the following fields are the router's own claims",
  ),
  sessions: described(v.nullable(UINT), "Its client connections; null if it does not report them"),
  self_test: LAST_TEST,
  certificate_expires_at_ms: described(v.nullable(UINT), "When the certificate that it presents to clients expires"),
});
/** A router that is not part of a node. */
export type StandaloneRouterJson = JsonOf<typeof STANDALONE_ROUTER>;

export const ROUTERS_SCHEMA = v.object({
  nodes: described(v.array(v.object({ id: UINT, self_test: LAST_TEST })), "The routers of the reachable nodes"),
  standalone: described(
    v.array(STANDALONE_ROUTER),
    "Standalone routers, those with trouble first. If there are very many, the rest is only counted in `tokens`",
  ),
  tokens: described(
    v.array(v.object({
      name: v.string(),
      routers: UINT,
      unlisted: described(UINT, "How many of the routers are missing in `standalone`"),
      sessions: described(UINT, "The sessions of those routers that report them"),
    })),
    "The standalone routers that are in contact, counted by token",
  ),
});
/** All routers of a cluster. */
export type RoutersJson = JsonOf<typeof ROUTERS_SCHEMA>;

/** A router's certificate is reported from this long before it expires, as a node's is. */
const CERTIFICATE_WARNING_MS = 14 * 86_400_000;

/** What can be wrong with a standalone router, most urgent first. */
export const ROUTER_TROUBLES = ["failing", "intermittent", "certificate", "unknown", "lost"] as const;
export type RouterTrouble = typeof ROUTER_TROUBLES[number];

/** Whether a standalone router has a trouble. What a lost one last reported no longer counts. */
export function hasTrouble(router: StandaloneRouterJson, trouble: RouterTrouble, nowMs: number): boolean {
  if (router.lost_ms !== null) return trouble === "lost";
  if (trouble !== "certificate") return router.self_test.state === trouble;
  return (router.certificate_expires_at_ms ?? Infinity) - nowMs <= CERTIFICATE_WARNING_MS;
}

/** Names a standalone router by what a node has seen for itself. Whatever the router reports is shown with this. */
export function routerName({ address, token }: Pick<StandaloneRouterJson, "address" | "token">): string {
  return `${address} (token ${token})`;
}
