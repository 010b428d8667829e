import { encodeJson } from "../../../../base/mod.ts";
import { createHttpTransport, createKeyPair } from "../../../../raft/transport/mod.ts";
import { Node } from "../../../../server/node.ts";
import { loadConfiguration } from "../../../../server/platform/config/load.ts";
import type { NodeConfig } from "../../../../server/platform/config/node_config.ts";
import { formatConfigProblem } from "../../../../server/platform/config/sources.ts";
import { freePort } from "../../base/ports.ts";

/** A parsed response. */
export interface ApiTestResponse {
  readonly status: number;
  readonly headers: Headers;
  /** The JSON body, or `{ text }` if the body is not JSON. */
  readonly body: TestJson;
}

export type TestJson = Readonly<Record<string, unknown>>;

/** A single-node cluster in this process. */
export interface ApiTestNode {
  readonly api: string;
  /** The path of the API's Unix socket. */
  readonly socket: string;
  /** Calls the global `fetch` with the admin token. */
  fetch(path: string, init?: RequestInit): Promise<Response>;
  /** Sends a request. A body that is not a string is encoded as JSON. */
  ask(method: string, path: string, body?: unknown, headers?: Record<string, string>): Promise<ApiTestResponse>;
  /** Starts a node that only says who it is, until the test ends. Returns its address. */
  newcomer(id: number): Promise<string>;
}

/** The admin token. */
export const TOKEN = "a-token-for-tests-0123456789";

const READY_TIMEOUT_MS = 10_000;

/**
 * Runs a test against a single-node cluster, then cleans up.
 *
 * @param flags Further settings.
 */
export async function withNode(
  run: (node: ApiTestNode) => Promise<void>,
  flags: readonly string[] = [],
): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-api-" });
  const raft = `127.0.0.1:${freePort()}`;
  const api = `127.0.0.1:${freePort()}`;
  const tokenFile = `${directory}/token`;
  await Deno.writeTextFile(tokenFile, TOKEN, { mode: 0o600 });
  const loaded = await loadConfiguration({
    args: [
      "--node-id=1",
      `--node-data-dir=${directory}/data`,
      `--cluster-members=1@${raft}`,
      `--raft-listen=${raft}`,
      `--api-listen=${api}`,
      `--api-token-file=${tokenFile}`,
      "--raft-heartbeat-interval=50",
      "--raft-election-timeout=200",
      "--postgresql-managed=false",
      ...flags,
    ],
    env: {},
    readFile: () => Promise.resolve(null),
  });
  try {
    if (!loaded.ok) {
      throw new Error(loaded.errors.map(formatConfigProblem).join("; "));
    }
    const running = await Node.start(loaded.config, "1.2.3");
    const client = Deno.createHttpClient({});
    await using newcomers = new AsyncDisposableStack();
    const node: ApiTestNode = {
      api,
      socket: loaded.config.api.socket,
      fetch: (path, init = {}) => {
        const headers = new Headers(init.headers);
        headers.set("authorization", `Bearer ${TOKEN}`);
        return fetch(`http://${api}${path}`, { ...init, headers });
      },
      ask: (...request) => ask(client, api, ...request),
      newcomer: (id) => startNewcomer(loaded.config, id, newcomers),
    };
    try {
      await untilReady(node);
      await run(node);
    } finally {
      client.close();
      await running.stop();
    }
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

async function startNewcomer({ cluster, node }: NodeConfig, id: number, stack: AsyncDisposableStack): Promise<string> {
  const port = freePort();
  const identity = { incarnation: port, key: createKeyPair().publicKey };
  const secret = await Deno.readTextFile(`${node.dataDir}/secret`);
  const transport = createHttpTransport({
    nodeId: id,
    incarnation: identity.incarnation,
    clusterId: cluster.name,
    secret: new TextEncoder().encode(secret.trim()),
    listen: { host: "127.0.0.1", port },
    onCall: () => Promise.resolve(encodeJson({ ok: true, value: identity })),
  });
  await transport.start({ message: () => {}, gone: () => {}, present: () => {} });
  stack.defer(() => transport.stop());
  return `127.0.0.1:${port}`;
}

async function untilReady({ ask }: ApiTestNode): Promise<void> {
  const deadlineMs = performance.now() + READY_TIMEOUT_MS;
  while (true) {
    const { status, body } = await ask("GET", "/readyz");
    // Also wait until the node has registered its API address.
    if (status === 200) {
      const cluster = await ask("GET", "/v1/cluster");
      if (JSON.stringify(cluster.body).includes('"api":"127')) return;
    }
    if (performance.now() > deadlineMs) {
      throw new Error(`The node is not ready: ${JSON.stringify(body)}`);
    }
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

async function ask(
  client: Deno.HttpClient,
  api: string,
  method: string,
  path: string,
  body?: unknown,
  headers: Record<string, string> = {},
): Promise<ApiTestResponse> {
  const response = await fetch(`http://${api}${path}`, {
    client,
    method,
    headers: {
      authorization: `Bearer ${TOKEN}`,
      ...(body === undefined ? {} : { "content-type": "application/json" }),
      ...headers,
    },
    ...(body === undefined ? {} : { body: typeof body === "string" ? body : JSON.stringify(body) }),
  });
  const text = await response.text();
  return { status: response.status, headers: response.headers, body: parse(text) };
}

function parse(text: string): TestJson {
  try {
    return JSON.parse(text);
  } catch {
    return { text };
  }
}
