/**
 * The HTTP handlers of the router's API. schemas.ts has their contracts.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { failoverTimeoutMs, isEntryPoint } from "../../pg/cluster/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import type { ResponseOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, defineRoute, jsonResponse, type Route } from "../platform/http/route.ts";
import { READY_RESPONSE } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { whyUnfit } from "../platform/state/level.ts";
import { LEVEL } from "../platform/state/machine.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { certificationPath } from "../platform/tls/chain.ts";
import type { AttachedRouters } from "./attached_routers.ts";
import { PROOF_REJECTED } from "./data_path/questions.ts";
import { alternateFailureDomains } from "./dsn.ts";
import { ProofLimiter } from "./proof_limiter.ts";
import type { Router } from "./router.ts";
import { POLL_BODY, QUESTION_BODY, ROUTER_API, type RouterJson } from "./schemas.ts";
import type { Routing } from "./service.ts";

const AUDIT = logger("audit");
const INTERNAL_RESPONSE = {
  200: { summary: "Internal to pgraft router; subject to change", schema: { type: "object" } },
};

/** The routes of this node's router, and those for standalone routers. */
export function routerRoutes(routing: Routing): Route[] {
  return [
    ...bindRoutes(ROUTER_API, {
      "GET /v1/router": () => queryRouter(routing, (router) => router.stats()),
      "GET /v1/ca": () => describeApiCa(routing.ha.node),
      "GET /v1/routers": () => routersToJson(routing.ha.node),
      "POST /v1/router/preflight": async () => {
        const { survey, unreachableTargets, missing } = await routing.surveyRouters();
        return {
          movable: survey.find(({ reason }) => reason === "movable")?.count ?? 0,
          unmovable: survey.filter(({ reason }) => reason !== "movable"),
          unreachable_targets: unreachableTargets,
          missing,
        };
      },
      "GET /v1/router/risks": ({ from }) => routing.askMoveRisks(from),
      "POST /v1/router/drain": () => queryRouter(routing, (router) => router.setDrained(true)),
      "POST /v1/router/resume": () => queryRouter(routing, (router) => router.setDrained(false)),
    }),
    defineRoute("GET /readyz/router", {
      access: "open",
      summary: "Check that clients can log in through this node's router",
      response: READY_RESPONSE,
    }, async () => {
      const reason = routing.router ? await routing.router.whyNotReady() : "This node runs no router";
      return reason === null ? { ready: true } : { ready: false, reason: `${reason}; see pgraft ctl status` };
    }, ({ ready }) => ready),
    ...standaloneRouterRoutes(routing),
  ];
}

/** The internal API for standalone routers, which run without a node and so have no replicated state. */
function standaloneRouterRoutes(routing: Routing): Route[] {
  const proofs = new ProofLimiter(routing.ha.node.clock, routing.ha.node.signal);
  return [
    defineRoute("POST /v1/routers/poll", {
      access: "route",
      responseBytes: 0,
      summary: "Report a standalone router's status and wait for new routes",
      body: POLL_BODY,
      answers: INTERNAL_RESPONSE,
    }, async ({ body }, { identity, from }) => {
      // Refuse a router whose version does not support the cluster's feature level.
      const why = whyUnfit(body.levels, routing.ha.node.state(LEVEL));
      if (why !== null) throw new Problem("precondition_failed", `The cluster ${why}`);
      routing.standaloneAddresses.record(identity.caller, from, body.apiHost);
      return jsonResponse(await requireAttached(routing).poll(body, identity.caller, from));
    }),
    defineRoute("POST /v1/routers/ask", {
      access: "route",
      responseBytes: 0,
      summary: "Look up session information for a standalone router",
      body: QUESTION_BODY,
      answers: INTERNAL_RESPONSE,
    }, async ({ body }, { identity, from }) => {
      const { caller } = identity;
      const { source } = requireAttached(routing);
      if (body.kind !== "verifier") return jsonResponse({ answer: await source.answer(body) });

      // A router gets a role's password hash only for a valid login response. A wrong one may be a password guess.
      const answer = await proofs.run(caller, body.clientHost, () => source.answer(body));
      if (answer === PROOF_REJECTED) {
        AUDIT.warning("router_password_rejected", "Password authentication through a standalone router failed", {
          caller,
          from,
          role: body.user,
        });
      }
      return jsonResponse({ answer });
    }),
  ];
}

function requireAttached(routing: Routing): AttachedRouters {
  const attached = routing.attached;
  if (attached && routing.ha.node.stage === "running") return attached;
  throw new Problem("conflict", "This node is a witness, or is not a member of the cluster");
}

/** Runs an action on this node's router, and reports its failure as `busy`. */
async function queryRouter(
  { router }: Routing,
  action: (router: Router) => Promise<RouterJson>,
): Promise<RouterJson> {
  if (!router) {
    throw new Problem(
      "not_found",
      "This node has no router: set read_write or read_only in [router], and managed in [postgresql]",
    );
  }
  try {
    return await action(router);
  } catch (error) {
    throw new Problem("busy", messageOf(error));
  }
}

function describeApiCa({ schemes, credentials }: LocalNode): ResponseOf<typeof ROUTER_API["GET /v1/ca"]> {
  const material = credentials.certificates.api?.current();
  const root = material && certificationPath(material).at(-1)?.certificate;
  return { scheme: schemes.api, certificate: root?.checkIssued(root) ? root.toString() : null };
}

/** Lists the routers of all members but read replicas, in the order in which a client should try them. */
export function routersToJson(node: LocalNode): ResponseOf<typeof ROUTER_API["GET /v1/routers"]> {
  const { postgresql, raft } = node.config;
  const table = node.state(MEMBER_TABLE);
  const registered = node.members().map(({ id }) => table.get(id)).filter((info) => info !== undefined);
  const ordered = alternateFailureDomains(
    registered.filter(({ id, router }) => router && isEntryPoint(node.state(CLUSTER).members.get(id))),
  );
  return {
    routers: ordered.map(({ router }) => router).filter((router) => router !== undefined),
    public_host: node.config.router.publicHost,
    // A witness has no PostgreSQL, and the same CA signs its own certificate.
    ca_file: postgresql.tlsCa ?? (node.kind === "witness" ? raft.tlsCa : null),
    failover_timeout_ms: failoverTimeoutMs(node.state(CLUSTER)),
  };
}
