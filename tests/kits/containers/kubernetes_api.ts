import { generateKeyPairSync } from "node:crypto";
import { join } from "node:path";
import { allocatePorts } from "../base/ports.ts";
import { until } from "../nodes/mod.ts";
import { REPOSITORY_ROOT } from "../repository.ts";
import { runTool } from "./engine.ts";

/** A real API server, without nodes or controllers. */
export interface KubernetesApi extends AsyncDisposable {
  /** Runs a script in the repository. Its `kubectl` calls this server, and fails on a warning. */
  run(script: string): Promise<string>;
}

/** Starts etcd and kube-apiserver on loopback. */
export async function startKubernetesApi(): Promise<KubernetesApi> {
  await using stack = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir({ prefix: "pgraft-kubernetes-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const start = (program: string, ...args: string[]): void => {
    const child = stack.use(
      new Deno.Command(program, { args, cwd: directory, stdout: "null", stderr: "null" }).spawn(),
    );
    // The API server needs many seconds to stop by itself.
    stack.defer(() => child.kill("SIGKILL"));
  };
  const [clientPort, peerPort, apiPort] = allocatePorts(3);
  const etcd = `http://127.0.0.1:${clientPort}`;
  const token = crypto.randomUUID();
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  await Deno.writeTextFile(join(directory, "key"), String(privateKey.export({ type: "pkcs8", format: "pem" })));
  await Deno.writeTextFile(join(directory, "tokens"), `${token},admin,1,system:masters\n`);
  start(
    "etcd",
    `--listen-client-urls=${etcd}`,
    `--advertise-client-urls=${etcd}`,
    `--listen-peer-urls=http://127.0.0.1:${peerPort}`,
  );
  start(
    "kube-apiserver",
    `--etcd-servers=${etcd}`,
    `--secure-port=${apiPort}`,
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none",
    "--cert-dir=.",
    "--token-auth-file=tokens",
    "--service-account-issuer=test",
    "--service-account-key-file=key",
    "--service-account-signing-key-file=key",
  );
  const flags =
    `--server=https://127.0.0.1:${apiPort} --token=${token} --insecure-skip-tls-verify --warnings-as-errors`;
  const run = (script: string): Promise<string> =>
    runTool(["bash", "-ec", `kubectl() { command kubectl ${flags} "$@"; }\n${script}`], {
      cwd: REPOSITORY_ROOT,
      env: { HOME: directory, KUBECONFIG: "" },
    });
  await until(() => run("kubectl get --raw /readyz; kubectl get namespace default"), {
    what: "the API server is ready",
    timeoutMs: 180_000,
  });
  const owned = stack.move();
  return { run, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}
