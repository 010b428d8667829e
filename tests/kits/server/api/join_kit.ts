import { join } from "node:path";
import { pollUntil, present, systemClock } from "../../../../base/mod.ts";
import { generateCa, generateTlsKey } from "../../../../server/members/credentials/certificates.ts";
import { checkNewNode } from "../../../../server/members/local/init_checks.ts";
import { firstNodeSettings, INIT_FILES } from "../../../../server/members/local/init_settings.ts";
import type { AdmissionRequest } from "../../../../server/members/admission_messages.ts";
import { encryptJoinMessage, parseJoinToken } from "../../../../server/members/credentials/join_token.ts";
import { Node } from "../../../../server/node.ts";
import type { LocalNode } from "../../../../server/platform/local_node.ts";
import { freePort } from "../../base/ports.ts";

/** A node that admits others. Its calls return the body of the response. */
export interface JoinTestNode {
  readonly node: LocalNode;
  post(path: string, body: object): Promise<string>;
  redeem(token: string, request?: Partial<AdmissionRequest>): Promise<string>;
}

const READY_TIMEOUT_MS = 60_000;

/** Runs a function against a single witness with a certificate authority, in this process. */
export async function withJoinNode<T>(run: (node: JoinTestNode) => Promise<T>): Promise<T> {
  await using cleanup = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir({ prefix: "pgraft-join-" });
  cleanup.defer(() => Deno.remove(directory, { recursive: true }));
  const settings = {
    "node.data_dir": directory,
    "raft.listen": `127.0.0.1:${freePort()}`,
    "api.listen": `127.0.0.1:${freePort()}`,
    "postgresql.managed": "false",
    "postgresql.os_user": "nobody",
  };
  const config = await checkNewNode(firstNodeSettings({ directory, host: "127.0.0.1", settings }, []));
  const { certificate, key } = generateCa();
  const files = {
    [INIT_FILES.caCertificates]: certificate.toString(),
    [INIT_FILES.caKey]: key,
    [INIT_FILES.nodeKey]: generateTlsKey(),
    [INIT_FILES.secret]: crypto.randomUUID(),
    may_bootstrap: "",
  };
  for (const [name, text] of Object.entries(files)) {
    await Deno.writeTextFile(join(directory, name), text, { mode: 0o600 });
  }
  const running = await Node.start(config, "1.2.3");
  cleanup.defer(() => running.stop());
  using client = Deno.createHttpClient({ proxy: { transport: "unix", path: config.api.socket } });
  const post = async (path: string, body?: object): Promise<string> => {
    const text = await pollUntil(async () => {
      const response = await fetch(`http://localhost${path}`, {
        client,
        method: "POST",
        body: body ? JSON.stringify(body) : null,
      });
      const text = await response.text();
      return [429, 503, 504].includes(response.status) ? null : text;
    }, { clock: systemClock(), timeoutMs: READY_TIMEOUT_MS, everyMs: 20 });
    return present(text, "a response of a ready node");
  };
  return await run({
    node: running.local,
    post,
    redeem(token, request = {}): Promise<string> {
      const { id, key } = parseJoinToken(token);
      const message = encryptJoinMessage(key, {
        attempt: crypto.randomUUID(),
        raftAddress: "127.0.0.2:7400",
        nowMs: Date.now(),
        ...request,
      });
      return post(`/v1/join?token_id=${id}&message=${message}`);
    },
  });
}
