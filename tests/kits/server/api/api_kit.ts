import { encodeJson } from "../../../../base/mod.ts";
import { createHttpTransport, createKeyPair } from "../../../../raft/transport/mod.ts";
import { Node } from "../../../../server/node.ts";
import type { NodeConfig } from "../../../../server/platform/config/node_config.ts";
import { freePort } from "../../base/ports.ts";
import { waitFor } from "../../base/wait.ts";
import { configFrom } from "../config/config_kit.ts";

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

/**
 * Runs a test against a single-node cluster, then cleans up.
 *
 * @param flags Further settings.
 */
export async function withNode(
  run: (node: ApiTestNode) => Promise<void>,
  flags: readonly string[] = [],
): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir({ prefix: "pgraft-api-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const raft = `127.0.0.1:${freePort()}`;
  const api = `127.0.0.1:${freePort()}`;
  const tokenFile = `${directory}/token`;
  await Deno.writeTextFile(tokenFile, TOKEN, { mode: 0o600 });
  const config = await configFrom({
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
  });
  const running = await Node.start(config, "1.2.3");
  const newcomers = stack.use(new AsyncDisposableStack());
  stack.defer(() => running.stop());
  using client = Deno.createHttpClient({});
  const node: ApiTestNode = {
    api,
    socket: config.api.socket,
    fetch: (path, init = {}) => {
      const headers = new Headers(init.headers);
      headers.set("authorization", `Bearer ${TOKEN}`);
      return fetch(`http://${api}${path}`, { ...init, headers });
    },
    ask: (...request) => ask(client, api, ...request),
    newcomer: (id) => startNewcomer(config, id, newcomers),
  };
  await waitFor(
    "the node is ready and has registered its API address",
    async () =>
      (await node.ask("GET", "/readyz")).status === 200 &&
      JSON.stringify((await node.ask("GET", "/v1/cluster")).body).includes('"api":"127'),
  );
  await run(node);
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
