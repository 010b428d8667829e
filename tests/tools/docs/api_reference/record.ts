import * as v from "valibot";
import { present } from "../../../../base/mod.ts";
import { createScramVerifier } from "../../../../pg/protocol/mod.ts";
import { STATUS_RESPONSE } from "../../../../server/platform/http/schemas.ts";
import { okValue, until } from "../../../kits/nodes/mod.ts";
import { createTestRepository, untilBackups, untilRestorable } from "../../../kits/postgres/backup_kit.ts";
import { untilResponse } from "../../../kits/postgres/foreign_api_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../../kits/postgres/mod.ts";
import { withJoinNode } from "../../../kits/server/api/join_kit.ts";
import type { ApiExample } from "./markdown.ts";
import { recordForeignRoutes } from "./record_foreign.ts";
import { UPGRADE_EXAMPLES } from "./upgrade_examples.ts";

const verifier = createScramVerifier(crypto.randomUUID());
/** Stands for the body that adds node 4, which is known only when that node runs. */
const NEW_MEMBER = {};
const REQUEST_TIMEOUT_MS = 75_000;
const METRICS_LINES = 6;
const STANDBY_CHECK = /^\/(?:replica|quorum|a?sync)/;
/** A cluster of three has only quorum standbys. */
const FAILING_CHECK = /^\/a?sync/;

/** A request for each route, in the order of the document. STANDBY and INDEX are filled in. */
const REQUESTS: readonly (readonly [string, string, object?])[] = [
  ["GET", "/livez"],
  ["GET", "/readyz"],
  ["GET", "/readyz/router"],
  ["GET", "/health"],
  ["GET", "/metrics"],
  ["GET", "/"],
  ["GET", "/primary"],
  ["GET", "/master"],
  ["GET", "/leader"],
  ["GET", "/read-write"],
  ["GET", "/replica"],
  ["GET", "/read-only"],
  ["GET", "/sync"],
  ["GET", "/synchronous"],
  ["GET", "/read-only-sync"],
  ["GET", "/read-only-synchronous"],
  ["GET", "/quorum"],
  ["GET", "/read-only-quorum"],
  ["GET", "/async"],
  ["GET", "/asynchronous"],
  ["GET", "/openapi.json"],
  ["GET", "/v1/status"],
  ["GET", "/v1/cluster"],
  ["GET", "/v1/explain"],
  ["GET", "/ui"],
  ["GET", "/ui/icon.svg"],
  ["GET", "/v1/nodes"],
  ["GET", "/v1/nodes/2"],
  ["GET", "/v1/events?last=1&once=true"],
  ["GET", "/v1/restart?node=2"],
  ["PUT", "/v1/kv/app/color", { value: "blue" }],
  ["GET", "/v1/kv/app/color"],
  ["GET", "/v1/kv?prefix=app/"],
  ["GET", "/v1/watch?prefix=app/&from=1"],
  ["DELETE", "/v1/kv/app/color"],
  ["POST", "/v1/log", { data: "order 1 paid" }],
  ["GET", "/v1/log/1"],
  ["GET", "/v1/log?from=1"],
  ["GET", "/v1/log/wait?index=1"],
  ["GET", "/v1/changes/deploy-42"],
  ["DELETE", "/v1/changes/deploy-42"],
  ["POST", "/v1/config", { parameters: { work_mem: "64MB" }, author: "ann" }],
  ["GET", "/v1/config"],
  ["GET", "/v1/config/history"],
  ["POST", "/v1/config/adopt", {}],
  ["POST", "/v1/config/rollback", { version: 1 }],
  ["POST", "/v1/users", { name: "shop", verifier }],
  ["POST", "/v1/users/password", { name: "shop", verifier }],
  ["GET", "/v1/users"],
  ["POST", "/v1/databases", { name: "shop", owner: "shop" }],
  ["GET", "/v1/databases"],
  ["POST", "/v1/extensions", { name: "pg_trgm", database: "shop" }],
  ["GET", "/v1/extensions"],
  ["POST", "/v1/drop", { kind: "database", name: "shop" }],
  ["GET", "/v1/routers"],
  ["GET", "/v1/ca"],
  ["GET", "/v1/local-login"],
  ["POST", "/v1/functions", {}],
  ["POST", "/v1/tokens", { name: "grafana", permission: "read" }],
  ["GET", "/v1/tokens"],
  ["DELETE", "/v1/tokens/grafana"],
  ["GET", "/v1/nodes/2/logs?lines=1"],
  ["GET", "/v1/slots?node=2"],
  ["GET", "/v1/doctor"],
  ["GET", "/v1/audit?limit=1"],
  ["GET", "/v1/tuning"],
  ["GET", "/v1/statistics"],
  ["GET", "/v1/report?lines=0"],
  ["GET", "/v1/router"],
  ["POST", "/v1/router/preflight", {}],
  ["GET", "/v1/router/risks"],
  ["POST", "/v1/routers/poll", {
    router: "r1",
    levels: { min: 1, max: 1 },
    sequence: 1,
    version: "",
    confirm: false,
    follows: false,
    report: null,
    answers: [],
  }],
  ["POST", "/v1/routers/ask", { kind: "cancel", pid: 1, key: "00000000" }],
  ["POST", "/v1/router/drain", {}],
  ["POST", "/v1/router/resume", {}],
  ["GET", "/v1/log-level"],
  ["PUT", "/v1/log-level", { level: "warning" }],
  ["POST", "/v1/metrics/reset", {}],
  ["GET", "/v1/failover/history"],
  ["POST", "/v1/pause", {}],
  ["POST", "/v1/resume", {}],
  ["PUT", "/v1/synchronous-mode", { mode: "quorum" }],
  ["POST", "/v1/dry-run", { kind: "switchover" }],
  ["POST", "/v1/schedule", { kind: "restart", pending: true, at_ms: Date.now() + 86_400_000 }],
  ["GET", "/v1/schedule"],
  ["DELETE", "/v1/schedule/INDEX"],
  ["POST", "/v1/switchover", {}],
  ["POST", "/v1/failover", {}],
  ["GET", "/v1/overview"],
  ["GET", "/v1/charts"],
  ["PUT", "/v1/nodes/STANDBY/tags", { failover_priority: 200 }],
  ["POST", "/v1/nodes/STANDBY/stop", {}],
  ["PUT", "/v1/nodes/INDEX/maintenance", { maintenance: false }],
  ["POST", "/v1/nodes/STANDBY/reload", {}],
  ["POST", "/v1/nodes/STANDBY/restart", {}],
  ["POST", "/v1/nodes/STANDBY/password", {}],
  ["POST", "/v1/nodes/STANDBY/reinit", {}],
  ["POST", "/v1/transfer", {}],
  ["POST", "/v1/election", {}],
  ["POST", "/v1/snapshot", {}],
  ["POST", "/v1/nodes", NEW_MEMBER],
  ["POST", "/v1/nodes/4/promote", {}],
  ["POST", "/v1/nodes/STANDBY/demote", {}],
  ["DELETE", "/v1/nodes/4"],
  ["GET", "/v1/secret"],
  ["POST", "/v1/secret", {}],
  ["POST", "/v3/kv/put", { key: "YQ==", value: "MQ==" }],
  ["POST", "/v3/kv/compaction", { revision: "1" }],
  ["POST", "/v3/cluster/member/list", {}],
  ["POST", "/v3/maintenance/status", {}],
];

/** Sends every request to a running cluster, and returns the responses without secrets and local paths. */
export async function recordExamples(cluster: PgCluster): Promise<ApiExample[]> {
  // A new cluster reports its fault tolerance as unknown until the nodes have checked each other's ports.
  const faultTolerant = v.object({ service: v.object({ code: v.literal("writable") }) });
  for (const node of cluster.nodes) await untilResponse(node, "/v1/cluster", faultTolerant, () => {});

  const examples: ApiExample[] = [];
  let index = "";
  for (const [method, template, given] of REQUESTS) {
    // The cluster does not count as settled while it has node 4, or a stopped node.
    const { primary } = /^\/v1\/nodes\/(4|INDEX|STANDBY\/demote)/.test(template)
      ? await cluster.untilWritable()
      : await cluster.settled();
    if (template.endsWith("/promote")) await connectNewMember(cluster);
    const standby = present((await cluster.standbys())[0], "a standby");
    const { client } = (STANDBY_CHECK.test(template) ? standby : primary).agent;
    const path = template.replace("STANDBY", String(standby.id)).replace("INDEX", index);
    const fields = given === NEW_MEMBER ? await startNewMember(cluster) : given;
    const body = fields ? JSON.stringify(fields) : null;
    // A node refuses a task until the previous one has finished.
    const text = await until(async () => {
      const response = await client.fetch(path, {
        method,
        body,
        headers: { "content-type": "application/json" },
        signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
      });
      if (!response.ok && !FAILING_CHECK.test(path)) {
        throw new Error(await response.text());
      }
      return await readExcerpt(path, response);
    }, { what: `${method} ${path} succeeds` });
    if (method === "POST" && /\/(sql|schedule|stop)$/.test(path)) {
      const made = JSON.parse(text);
      index = String(made.id);
    }
    if (path.endsWith("/demote")) {
      // Only a replica that streams can vote again, and this one may still be running its earlier reinit.
      await until(async () => okValue(await client.request("POST", `/v1/nodes/${standby.id}/promote`, {})), {
        what: "the demoted standby votes again",
      });
    }
    examples.push({ method, path, body, response: redact(text, cluster.root) });
  }
  return [
    ...examples,
    ...await recordSessions(cluster),
    ...await recordWebhook(cluster.node(1)),
    ...await recordSignIn(cluster.node(1)),
    ...await recordJoin(),
    ...await recordBackups(),
    ...UPGRADE_EXAMPLES,
    ...await recordForeignRoutes(cluster),
  ];
}

async function recordCall(
  { agent }: PgNode,
  path: string,
  fields?: object,
  method = fields ? "POST" : "GET",
): Promise<ApiExample> {
  const request = { method, body: fields ? JSON.stringify(fields) : null };
  const headers = { "content-type": "application/json" };
  const response = await agent.client.fetch(path, { ...request, headers });
  if (!response.ok) throw new Error(await response.text());
  return { ...request, path, response: (await response.text()).trim() };
}

async function recordWebhook(node: PgNode): Promise<ApiExample[]> {
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, () => new Response());
  const host = `127.0.0.1:${server.addr.port}`;
  const shown = (text: string): string => text.replace(host, "chat.example.com").replace(/whsec_[^"]+/, "whsec_SECRET");
  return [
    await recordCall(node, "/v1/webhook", { url: `http://${host}/hooks/KEY` }, "PUT"),
    await recordCall(node, "/v1/webhook"),
    await recordCall(node, "/v1/webhook/test", undefined, "POST"),
    await recordCall(node, "/v1/webhook", undefined, "DELETE"),
  ].map((one) => ({ ...one, body: one.body && shown(one.body), response: shown(one.response) }));
}

/** These routes need a backup target. */
async function recordBackups(): Promise<ApiExample[]> {
  await using target = await createTestRepository();
  return await withPgCluster({ size: 1, flags: target.flags }, async (cluster) => {
    const node = cluster.node(1);
    await untilBackups(cluster, "a backup is tested", ({ archive }) => archive?.tested_at_ms);
    const listed = await recordCall(node, "/v1/backups");
    const started = await recordCall(node, "/v1/backup-job", { kind: "incremental", name: "before-migration" });
    await untilRestorable(cluster);
    await recordCall(node, "/v1/backup-job", { kind: "test" });
    const cancelled = await recordCall(node, "/v1/backup-job", undefined, "DELETE");
    const kept = await recordCall(node, "/v1/backups/before-migration/keep", { keep: true }, "PUT");
    const deleted = await recordCall(node, "/v1/backups/before-migration", undefined, "DELETE");
    const confirmed = await recordCall(
      node,
      "/v1/backup-key/copy",
      { key_ids: [JSON.parse(listed.response).backup_key.id] },
      "PUT",
    );
    const rotated = await recordCall(node, "/v1/backup-key", undefined, "POST");
    const changed = await recordCall(node, "/v1/backup-settings", { settings: { keep_for: "30d" } }, "PATCH");
    const settings = await recordCall(node, "/v1/backup-settings");
    return [
      ...[listed, settings, changed].map((one) => ({
        ...one,
        response: one.response.replace(target.path, "/mnt/backups/shop"),
      })),
      started,
      kept,
      deleted,
      cancelled,
      confirmed,
      rotated,
    ];
  });
}

/** These routes need a session that runs a statement. */
async function recordSessions(cluster: PgCluster): Promise<ApiExample[]> {
  const { primary } = await cluster.settled();
  const record = (path: string, fields?: object): Promise<ApiExample> => recordCall(primary, path, fields);
  using client = await primary.connect();
  const sleeping = client.query("select pg_sleep(60)").catch(() => {});
  const listed = await until(async () => {
    const example = await record(`/v1/sessions?node=${primary.id}`);
    return example.response.includes("PgSleep") ? example : null;
  }, { what: "the statement runs" });
  const [{ pid, statement_start, session_start }] = JSON.parse(listed.response).sessions;
  const node = `/v1/nodes/${primary.id}`;
  const cancel = await record(`${node}/cancel`, { pid, start: statement_start });
  await sleeping;
  return [listed, cancel, await record(`${node}/terminate`, { pid, start: session_start })];
}

/** Each of these routes needs the secret that the one before gives. */
async function recordSignIn(node: PgNode): Promise<ApiExample[]> {
  const link = await recordCall(node, "/v1/ui/links", { name: "ann", permission: "read" });
  const call = async (method: string, secret: string): Promise<ApiExample> => {
    const [path, headers] = ["/v1/ui/session", { authorization: `Bearer ${secret}` }];
    const response = await node.agent.client.fetchUnauthenticated(path, { method, headers });
    return { method, path, body: null, response: (await response.text()).trim() };
  };
  const begun = await call("POST", JSON.parse(link.response).url.split("#link=")[1]);
  const ended = await call("DELETE", JSON.parse(begun.response).token);
  return [link, begun, ended].map((one) => ({
    ...one,
    response: one.response.replace(/(#link=|"token":")[^"]*/, "$1REDACTED"),
  }));
}

/** These routes need a node with a certificate authority. */
export function recordJoin(): Promise<ApiExample[]> {
  return withJoinNode(async ({ post, redeem }) => {
    const created = await post("/v1/join-tokens", {});
    const joined = await redeem(JSON.parse(created).token);
    return [
      { path: "/v1/join-tokens", body: "{}", response: created },
      { path: "/v1/join?token_id=ID&message=REQUEST", body: null, response: joined },
    ].map((one) => ({
      ...one,
      method: "POST",
      response: one.response.replace(/"(token|message)":"[^"]*"/, '"$1":"REDACTED"'),
    }));
  });
}

/** Starts a node that cannot join by itself. */
async function startNewMember({ cluster }: PgCluster): Promise<object> {
  const node = cluster.add(4, { "cluster-join": "127.0.0.1:1" });
  await until(async () => {
    const response = await node.client.fetch("/v1/status");
    return v.parse(STATUS_RESPONSE, await response.json());
  }, { what: "node 4 responds" });
  return { id: 4, raft_address: node.raft, role: "learner" };
}

/** Restarts node 4 with the addresses of its peers. Only a learner that has caught up can be promoted. */
async function connectNewMember({ cluster }: PgCluster): Promise<void> {
  await cluster.node(4).kill();
  const peers = cluster.up().map(({ raft }) => raft).join(",");
  await cluster.add(4, { "cluster-join": peers }).ready();
}

/** Reads a response. Of an endless or very long one, returns the beginning. */
async function readExcerpt(path: string, { body }: Response): Promise<string> {
  let text = "";
  for await (const chunk of body?.pipeThrough(new TextDecoderStream()) ?? []) {
    text += chunk;
    if (path.includes("/watch") && /"(changes|created)".*\n/.test(text)) break;
  }
  if (path === "/metrics") return text.split("\n", METRICS_LINES).join("\n");
  if (path.startsWith("/ui")) return text.split("\n", 1).join("");
  if (path === "/v1/charts") {
    return JSON.stringify({ samples: JSON.parse(text).samples.slice(-1) });
  }
  if (path.startsWith("/v1/report")) {
    const { parts: { explain }, ...head } = JSON.parse(text);
    return JSON.stringify({ ...head, parts: { explain } });
  }
  if (path !== "/openapi.json") return text.trim();
  const { openapi, info } = JSON.parse(text);
  return JSON.stringify({ openapi, info });
}

function redact(text: string, root: string): string {
  return text.replaceAll(root, "/var/lib/pgraft").replaceAll(/"(secret|token)":"[^"]*"/g, '"$1":"REDACTED"').replaceAll(
    /"directory":"[^"]*"/g,
    '"directory":"SHAREDIR/extension"',
  );
}
