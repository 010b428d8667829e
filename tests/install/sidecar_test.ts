/**
 * Tests the guide's recipes for a router that runs as an application's sidecar. The application, drivers/sidecar.cjs,
 * prints "ok" and the server for each write, or else its error. It writes one last row while it shuts down.
 *
 * The steps of a test share its deployment, and run in order. `docBlock()` returns a named code block of a guide, with
 * the given texts replaced.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { ensureBaseImage } from "../kits/containers/base_image.ts";
import {
  buildTestImage,
  containerTest,
  DOCKER_PROGRAMS,
  type DockerShell,
  openDockerShell,
  TEST_IMAGE,
  untilContainersServe,
} from "../kits/containers/mod.ts";
import { docBlock, REPOSITORY_ROOT } from "../kits/docs/mod.ts";
import { freePort } from "../kits/base/ports.ts";
import { until } from "../kits/nodes/mod.ts";
import { runTool } from "../kits/programs.ts";
import { type Kubernetes, KUBERNETES_PROGRAMS, startKubernetes } from "./kubernetes.ts";

/** The nodes' addresses in the guide, which each test replaces with its own. */
const GUIDE_APIS = "https://10.0.0.1:8008,https://10.0.0.2:8008,https://10.0.0.3:8008";
const APP_IMAGE = "localhost/pgraft-test-app:1";
const STEP_TIMEOUT_MS = 180_000;

/** A cluster and an application, with the shell commands of their platform. */
interface Deployment {
  run(script: string): Promise<string>;
  /** Runs `pgraft ctl` on a node. */
  readonly ctl: string;
  /** Prints the application's output. */
  readonly logs: string;
  /** Stops the application and its sidecar. */
  readonly stop: string;
}

containerTest("with Compose, an application with a sidecar router", DOCKER_PROGRAMS, async (t) => {
  await buildApplicationImage();
  await using shell = await openDockerShell({ POSTGRES_PORT: String(freePort()), UI_PORT: String(freePort()) });
  const deployment = await deployWithCompose(shell);

  await t.step("writes through a switchover without an error", () => writesThroughSwitchover(deployment));

  await t.step("writes again after the router has restarted", async () => {
    await shell.run("docker compose restart --no-deps app-router");

    await untilWritesAgain(deployment);
  });

  await t.step("can still write during its shutdown", () => writesWhileStopping(deployment));
});

containerTest("on Kubernetes, an application with a sidecar router", KUBERNETES_PROGRAMS, async (t) => {
  await buildApplicationImage();
  await buildTestImage();
  await using kube = await startKubernetes();
  const deployment = await deployOnKubernetes(kube);

  await t.step("writes through a switchover without an error", () => writesThroughSwitchover(deployment));

  await t.step("has needed no restart of either container", async () => {
    assertEquals(await kube.run("kubectl get pod app -o 'jsonpath={..restartCount}'"), "0 0");
  });

  await t.step("can still write during its shutdown", () => writesWhileStopping(deployment));
});

async function writesThroughSwitchover(deployment: Deployment): Promise<void> {
  const { run, ctl, logs } = deployment;
  await untilWritesAgain(deployment);

  await run(`${ctl} switchover --yes`);

  await untilWritesAgain(deployment);
  // Each line is "ok SERVER" or an error, so only one for the old primary and one for the new may remain.
  const distinctLines = new Set((await run(logs)).split("\n"));
  assertMatch([...distinctLines].join("\n"), /^ok \S+\nok \S+$/, "It must write to two servers, without an error");
}

/** The application's last row has the stage 'stopping'. It arrives only if the router outlives the application. */
async function writesWhileStopping({ run, ctl, stop }: Deployment): Promise<void> {
  const countLastRows =
    `${ctl} sql query -d app "select 'rows: ' || count(*) from public.writes where stage = 'stopping'"`;
  assertMatch(await run(countLastRows), /rows: 0/);

  await run(stop);

  assertMatch(await run(countLastRows), /rows: 1/);
}

async function buildApplicationImage(): Promise<void> {
  const recipe = `FROM ${await ensureBaseImage()} AS packages
    RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates npm
    RUN NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt npm install --prefix /app pg@8.23.1
    FROM ${await ensureBaseImage()}
    RUN apt-get update && apt-get install -y --no-install-recommends nodejs && rm -r /var/lib/apt/lists/*
    COPY --from=packages /app /app
    COPY sidecar.cjs /app
    CMD ["node", "/app/sidecar.cjs"]`;
  await runTool(["bash", "-ec", `podman build --network host -t ${APP_IMAGE} -f - . <<'END'\n${recipe}\nEND`], {
    cwd: join(REPOSITORY_ROOT, "tests/install/drivers"),
    env: { TMPDIR: "/tmp" },
  });
}

function retry({ run }: Deployment, script: string): Promise<string> {
  return until(() => run(script), { what: script, timeoutMs: STEP_TIMEOUT_MS, longestPauseMs: 1000 });
}

/** Waits until the application has written more than three further rows. */
async function untilWritesAgain(deployment: Deployment): Promise<void> {
  const count = `$(${deployment.logs} | grep -c ^ok || true)`;
  const before = await deployment.run(`echo ${count}`);
  await retry(deployment, `test ${count} -gt $((${before} + 3))`);
}

/** Starts a cluster of three, and the application with the guide's Compose recipe. */
async function deployWithCompose(shell: DockerShell): Promise<Deployment> {
  const ctl = "docker compose exec -T pg1 pgraft ctl";
  const writeClusterSecrets = docBlock("docs/start/docker.md#secrets");
  await shell.run(`podman save ${APP_IMAGE} | docker load
    ${writeClusterSecrets}
    docker compose up -d pg1 pg2 pg3`);
  await untilContainersServe(["pg1", "pg2", "pg3"].map(shell.container));

  // Defines the services app, app-router, and app-network, which holds their shared loopback interface.
  const recipe = docBlock("docs/operate/connect.md#sidecar-compose", {
    [GUIDE_APIS]: "https://pg1:8008,https://pg2:8008,https://pg3:8008",
    "pgraft:17": TEST_IMAGE,
    "my-app:1": APP_IMAGE,
  });
  // Compose merges this file into the cluster's project, so that both have one network.
  await Deno.writeTextFile(join(shell.directory, "compose.override.yaml"), recipe);

  const copyCaFromContainer = docBlock("docs/start/docker.md#authority");
  const writeRouterTokenAndCa = docBlock("docs/operate/connect.md#sidecar-files", {
    "sudo pgraft ctl": ctl,
    "sudo cat /etc/pgraft/ca.crt > ca.crt": copyCaFromContainer,
  });
  // The router runs as the image's user 999.
  await shell.run(`password=$(${ctl} database user create app)
    echo "APP_PASSWORD=$password" >> .env
    ${ctl} database create app --owner app
    ${writeRouterTokenAndCa}
    chown 999 router.token
    docker compose up -d app`);

  return {
    run: shell.run,
    ctl,
    logs: "docker compose logs --no-log-prefix app",
    stop: "docker compose stop app-network app-router app",
  };
}

/** Installs the chart without its own routers, and starts the application with the guide's pod specification. */
async function deployOnKubernetes(kube: Kubernetes): Promise<Deployment> {
  await kube.loadImage(TEST_IMAGE, "pgraft:17");
  await kube.loadImage(APP_IMAGE, "my-app:1");
  await kube.run(`helm install db deploy/chart --timeout 10m -f - <<'END'
image: { repository: pgraft, tag: "17" }
router: { replicas: 0 }
networkPolicy: { enabled: false }
resources: { requests: { cpu: 100m, memory: 512Mi }, limits: { memory: 1Gi } }
END`);

  const ctl = "kubectl exec db-0 -- pgraft ctl";
  const readSecret = (key: string): string => `kubectl get secret db-app -o 'jsonpath={.data.${key}}' | base64 -d`;
  const writeRouterTokenAndCa = docBlock("docs/operate/connect.md#sidecar-files", {
    "sudo pgraft ctl": ctl,
    "sudo cat /etc/pgraft/ca.crt": readSecret("ca\\.crt"),
  });
  const createSecretsFromFiles = docBlock("docs/operate/connect.md#sidecar-secret");
  const apis = [0, 1, 2].map((index) => `https://db-${index}.db-nodes.default.svc.cluster.local:8008`);
  // Has the containers `app` and `router`, which is a native sidecar.
  const podSpec = docBlock("docs/operate/connect.md#sidecar-pod", { [GUIDE_APIS]: apis.join(",") });
  const indentedPodSpec = podSpec.replaceAll(/^(?=.)/gm, "  ");
  await kube.run(`cd; ${writeRouterTokenAndCa}
    ${readSecret("password")} > app.password
    ${createSecretsFromFiles}
    kubectl create -f - <<'END'
apiVersion: v1
kind: Pod
metadata: { name: app }
spec:
${indentedPodSpec}END
    kubectl wait --for=condition=Ready --timeout=3m pod/app`);

  return { run: kube.run, ctl, logs: "kubectl logs app -c app", stop: "kubectl delete pod app" };
}
