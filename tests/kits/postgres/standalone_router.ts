import { join } from "node:path";
import { allocatePorts } from "../base/ports.ts";
import { RUN_PGRAFT, until } from "../nodes/mod.ts";
import { authorityFileOf, type PgCluster } from "./cluster.ts";
import { runCtl } from "./live_ctl_kit.ts";

/** A process of `pgraft router`. */
export interface StandaloneRouter extends AsyncDisposable {
  readonly readWrite: number;
  readonly readOnly: number;
  readonly token: string;
  /** Whether `/readyz` says so. */
  isReady(): Promise<boolean>;
  /** Sends SIGTERM. */
  terminate(): void;
  readonly exitCode: Promise<number>;
}

/** Starts a router that knows only node 1, with a new token of this name. Resolves when it is ready. */
export async function startStandaloneRouter(
  cluster: PgCluster,
  name: string,
  ...args: string[]
): Promise<StandaloneRouter> {
  const { agent } = cluster.node(1);
  const token = (await runCtl(cluster, `token create ${name} --right route`)).trim();
  const tokenFile = join(cluster.root, `${name}.token`);
  await Deno.writeTextFile(tokenFile, token, { mode: 0o600 });
  const [readWrite = 0, readOnly = 0, health = 0] = allocatePorts(3);
  const child = new Deno.Command(Deno.execPath(), {
    args: [
      ...RUN_PGRAFT,
      "router",
      `--api=https://${agent.api}`,
      `--token-file=${tokenFile}`,
      `--ca-file=${authorityFileOf(agent)}`,
      `--read-write=127.0.0.1:${readWrite}`,
      `--read-only=127.0.0.1:${readOnly}`,
      `--health=127.0.0.1:${health}`,
      ...args,
    ],
    stdin: "null",
    stdout: "null",
    stderr: "piped",
  }).spawn();
  const output = child.output();
  const stop = async (): Promise<string> => {
    await Promise.try(() => child.kill()).catch(() => {});
    return new TextDecoder().decode((await output).stderr);
  };
  const isReady = (): Promise<boolean> =>
    fetch(`http://127.0.0.1:${health}/readyz`).then((answer) => answer.json()).then(({ ready }) => ready, () => false);
  await until(async () => await isReady() || null, { what: "the router is ready" }).catch(async (cause) => {
    throw new Error(await stop(), { cause });
  });
  const exitCode = output.then(({ code }) => code);
  return {
    readWrite,
    readOnly,
    token,
    isReady,
    terminate: () => child.kill(),
    exitCode,
    [Symbol.asyncDispose]: async () => void await stop(),
  };
}
