import { join } from "node:path";
import { allocatePorts } from "../base/ports.ts";
import { RUN_PGRAFT, until } from "../nodes/mod.ts";
import { authorityFileOf, type PgCluster } from "./cluster.ts";
import { runCtl } from "./live_ctl_kit.ts";

/** A process of `pgraft router`. */
export interface StandaloneRouter extends AsyncDisposable {
  readonly readWrite: number;
  readonly readOnly: number;
  readonly health: number;
  readonly pid: number;
  readonly token: string;
  /** Whether `/readyz` says so. */
  isReady(): Promise<boolean>;
  log(): string;
  /** Sends SIGTERM. */
  terminate(): void;
  readonly exitCode: Promise<number>;
}

/** Starts a router that by default knows only node 1, with a new token of this name. */
export async function spawnStandaloneRouter(
  cluster: PgCluster,
  name: string,
  ...args: string[]
): Promise<StandaloneRouter> {
  const { agent } = cluster.node(1);
  const token = (await runCtl(cluster, `token create ${name} --permission route`)).trim();
  const tokenFile = join(cluster.root, `${name}.token`);
  await Deno.writeTextFile(tokenFile, token, { mode: 0o600 });
  const [readWrite = 0, readOnly = 0, health = 0] = allocatePorts(3);
  const child = new Deno.Command(Deno.execPath(), {
    args: [
      ...RUN_PGRAFT,
      "router",
      ...args.some((one) => one.startsWith("--api=")) ? [] : [`--api=https://${agent.api}`],
      `--token-file=${tokenFile}`,
      `--read-write=127.0.0.1:${readWrite}`,
      `--read-only=127.0.0.1:${readOnly}`,
      `--health=127.0.0.1:${health}`,
      ...args,
    ],
    env: { PGRAFT_ROUTER_CA_FILE: authorityFileOf(agent) },
    stdin: "null",
    stdout: "null",
    stderr: "piped",
  }).spawn();
  let log = "";
  const reading = child.stderr.pipeThrough(new TextDecoderStream()).pipeTo(
    new WritableStream({ write: (text) => void (log += text) }),
  );
  const exitCode = reading.then(() => child.status).then(({ code }) => code);
  return {
    readWrite,
    readOnly,
    health,
    pid: child.pid,
    token,
    exitCode,
    log: () => log,
    isReady: () =>
      fetch(`http://127.0.0.1:${health}/readyz`).then((answer) => answer.json()).then(
        ({ ready }) => ready,
        () => false,
      ),
    terminate: () => child.kill(),
    async [Symbol.asyncDispose](): Promise<void> {
      await Promise.try(() => child.kill()).catch(() => {});
      await exitCode;
    },
  };
}

/** Like {@linkcode spawnStandaloneRouter}, and resolves when it is ready. */
export async function startStandaloneRouter(
  cluster: PgCluster,
  name: string,
  ...args: string[]
): Promise<StandaloneRouter> {
  const router = await spawnStandaloneRouter(cluster, name, ...args);
  await until(async () => await router.isReady() || null, { what: "the router is ready" }).catch(async (cause) => {
    await router[Symbol.asyncDispose]();
    throw new Error(router.log(), { cause });
  });
  return router;
}
