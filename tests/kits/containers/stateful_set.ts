import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { createEngineObject, podman, startContainer, type TestContainer } from "./engine.ts";
import { TEST_IMAGE, untilInContainers } from "./pgraft_image.ts";

/** An HTTP probe of a pod. */
export interface PodProbe {
  readonly httpGet: { readonly path: string; readonly port: number; readonly scheme: string };
}

/** The fields of a StatefulSet's `spec` that the stand-in follows. */
export interface StatefulSetSpec {
  readonly replicas: number;
  readonly serviceName: string;
  readonly podManagementPolicy: string;
  readonly template: {
    readonly spec: {
      readonly terminationGracePeriodSeconds: number;
      readonly securityContext: { readonly fsGroup: number };
      readonly volumes: readonly { readonly name: string }[];
      readonly containers: readonly [{
        readonly env: readonly { readonly name: string; readonly value: string }[];
        readonly livenessProbe: PodProbe;
        readonly readinessProbe: PodProbe;
        readonly lifecycle: { readonly preStop: { readonly exec: { readonly command: readonly string[] } } };
        readonly volumeMounts: readonly { readonly name: string; readonly mountPath: string }[];
      }];
    };
  };
}

/** Containers that play a StatefulSet's pods. A pod that starts again gets a new address and its old volume. */
export interface PlayedStatefulSet extends AsyncDisposable {
  /** The pods, by ordinal. */
  readonly pods: readonly TestContainer[];
  /** Starts a pod, and waits for its liveness probe. */
  start(ordinal: number): Promise<void>;
  /** Waits for a pod's readiness probe. */
  untilReady(ordinal: number): Promise<void>;
  /** Runs the preStop hook, sends SIGTERM, and removes the pod. Returns what the hook printed. */
  stop(ordinal: number): Promise<string>;
}

/** A user without a name in the image, as OpenShift assigns them. */
const ANY_USER = "1000680000:0";
const PROBE_TIMEOUT_MS = 5000;

/**
 * Prepares a network for the pods of the StatefulSet `pgraft`.
 *
 * @param spec The StatefulSet's `spec`, as the API server returns it.
 * @param secret The variables of its secret.
 */
export async function playStatefulSet(
  spec: StatefulSetSpec,
  secret: Readonly<Record<string, string>>,
): Promise<PlayedStatefulSet> {
  const stack = new AsyncDisposableStack();
  const network = stack.use(await createEngineObject("network"));
  const { containers: [container], volumes, securityContext: { fsGroup }, terminationGracePeriodSeconds } =
    spec.template.spec;
  const pods: TestContainer[] = [];
  const claims: string[] = [];
  const podAt = (ordinal: number): TestContainer => present(pods[ordinal], "the pod");
  return {
    pods,
    async start(ordinal): Promise<void> {
      const claim = claims[ordinal] ??= await createClaim(stack, fsGroup);
      pods[ordinal] = stack.use(
        await startContainer(
          `--network=${network.name}`,
          `--hostname=pgraft-${ordinal}`,
          `--network-alias=pgraft-${ordinal}.${spec.serviceName}`,
          ...[`--user=${ANY_USER}`, `--group-add=${fsGroup}`, "--passwd=false"],
          ...["--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL", "--security-opt=no-new-privileges"],
          ...Object.entries(secret).map(([name, value]) => `--env=${name}=${value}`),
          ...container.env.map(({ name, value }) => `--env=${name}=${value}`),
          ...container.volumeMounts.map(({ name, mountPath }) =>
            volumes.some((volume) => volume.name === name)
              ? `--tmpfs=${mountPath}:mode=1777`
              : `--volume=${claim}:${mountPath}`
          ),
          TEST_IMAGE,
        ),
      );
      await untilProbePasses(podAt(ordinal), container.livenessProbe);
    },
    untilReady: (ordinal) => untilProbePasses(podAt(ordinal), container.readinessProbe),
    async stop(ordinal): Promise<string> {
      await using pod = podAt(ordinal);
      const printed = await pod.exec(...container.lifecycle.preStop.exec.command);
      await podman("stop", `--time=${terminationGracePeriodSeconds}`, pod.name);
      assertEquals(await podman("inspect", "--format={{.State.ExitCode}}", pod.name), "0", await pod.logs());
      return printed;
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}

/** Makes a directory like a new volume after the kubelet has applied fsGroup. */
async function createClaim(stack: AsyncDisposableStack, fsGroup: number): Promise<string> {
  const path = await Deno.makeTempDir({ prefix: "pgraft-claim-" });
  stack.defer(() => Deno.remove(path, { recursive: true }));
  await Deno.mkdir(`${path}/lost+found`, { mode: 0o700 });
  await Deno.chown(path, 0, fsGroup);
  await Deno.chmod(path, 0o2775);
  return path;
}

async function untilProbePasses(pod: TestContainer, { httpGet: { path, port, scheme } }: PodProbe): Promise<void> {
  const url = `${scheme.toLowerCase()}://${await pod.address()}:${port}${path}`;
  await untilInContainers([pod], url, async () => {
    // Like the kubelet, this does not verify the certificate.
    const { success } = await new Deno.Command("curl", {
      args: ["-fsk", "--noproxy", "*", "-m", String(PROBE_TIMEOUT_MS / 1000), url],
    }).output();
    return success || null;
  });
}
