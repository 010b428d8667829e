import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { docBlock } from "../docs/mod.ts";
import { until } from "../nodes/mod.ts";
import { findProgram, runTool } from "../programs.ts";
import { REPOSITORY_ROOT } from "../repository.ts";
import { ensureBaseImage } from "./base_image.ts";
import { containerNamed, type TestContainer, uniqueEngineName } from "./engine.ts";
import { buildTestImage, TEST_IMAGE } from "./pgraft_image.ts";

/** The programs that compose on Docker Engine needs. */
export const DOCKER_PROGRAMS = ["docker", "dockerd", "docker-compose"];

/** It outlives the tests, as Podman's storage does, so that the image's layers are cached. */
const DOCKER_DATA = "/var/tmp/pgraft-test-docker";

/** These leave the machine's firewall alone. Containers then reach only each other. */
const DOCKERD_FLAGS = ["--bridge=none", "--iptables=false", "--ip-forward=false", "--ip-masq=false"];

/** A shell in which `docker` talks to an engine of its own, and `docker compose` is Docker's own program. */
export interface DockerShell extends AsyncDisposable {
  /** Its working directory, with copies of the compose files. */
  readonly directory: string;
  /** The compose project's name. */
  readonly project: string;
  /** Runs a script and returns its trimmed output. Throws if a command fails. */
  run(script: string): Promise<string>;
  /** Returns the container of a service of the project. */
  container(service: string): TestContainer;
}

/** Starts an engine, and waits for its socket. `flags` are for dockerd. */
async function startEngine(engine: "docker" | "podman", socket: string, ...flags: string[]): Promise<AsyncDisposable> {
  await using stack = new AsyncDisposableStack();
  const paths = [`--data-root=${DOCKER_DATA}`, `--exec-root=${socket}.exec`, `--pidfile=${socket}.pid`];
  // dockerd gets a mount namespace, because it leaves mounts behind.
  const [program = "", ...args] = engine === "podman"
    ? ["podman", "system", "service", "--time=0", `unix://${socket}`]
    : ["unshare", "--mount", findProgram("dockerd"), `--host=unix://${socket}`, ...paths, ...DOCKERD_FLAGS, ...flags];
  stack.use(new Deno.Command(program, { args, stdout: "null", stderr: "null" }).spawn());
  await until(async () => await pathExists(socket) || null, { what: "the engine's API listens" });
  return stack.move();
}

/** The script that builds the image with the documented command, from the stand-in base. */
async function dockerBuildScript(): Promise<string> {
  const base = await ensureBaseImage();
  const build = docBlock("docs/start/docker.md#build", {
    "docker build": `docker build --network host --build-arg BASE=${base}`,
    "pgraft:17": TEST_IMAGE,
  });
  return `docker image inspect ${base} || podman save ${base} | docker load
    docker ps --all --quiet | xargs -r docker rm --force --volumes
    cd ${REPOSITORY_ROOT}
    ${build}`;
}

/**
 * Starts Docker Engine or Podman's Docker API, and builds the image. Disposal removes the compose project and stops the
 * engine.
 *
 * @param variables Further variables for the shell.
 */
export async function openDockerShell(
  variables: Readonly<Record<string, string>>,
  engine: "docker" | "podman" = "docker",
): Promise<DockerShell> {
  await using stack = new AsyncDisposableStack();
  // Not in TMPDIR, which may be mounted with noexec.
  const directory = await Deno.makeTempDir({ dir: "/tmp", prefix: "pgraft-compose-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const wrapper = `#!/bin/sh\n[ "$1" = compose ] || exec ${
    findProgram(engine)
  } "$@"\nshift\nexec docker-compose "$@"\n`;
  await Deno.writeTextFile(join(directory, "docker"), wrapper, { mode: 0o755 });
  for (const name of ["compose.yaml", "compose.single.yaml"]) {
    await Deno.copyFile(join(REPOSITORY_ROOT, name), join(directory, name));
  }
  const socket = join(directory, "engine.sock");
  const host = `unix://${socket}`;
  const project = uniqueEngineName();
  const env = {
    PATH: `${directory}:${Deno.env.get("PATH")}`,
    DOCKER_HOST: host,
    DOCKER_CONFIG: directory,
    COMPOSE_PROJECT_NAME: project,
    PGRAFT_IMAGE: TEST_IMAGE,
    ...variables,
  };
  const run = (script: string): Promise<string> => runTool(["bash", "-ec", script], { cwd: directory, env });
  if (engine === "docker") {
    await using _builder = await startEngine(engine, socket);
    await run(await dockerBuildScript());
  } else {
    await buildTestImage();
  }
  // Unlike those of the build, lookups of a killed container's name must not leave the machine.
  stack.use(await startEngine(engine, socket, "--dns=127.0.0.1"));
  stack.defer(async () => {
    await run("POSTGRES_PASSWORD=- PGRAFT_SECRET=- docker compose down --volumes --timeout 0");
  });
  const owned = stack.move();
  const container = (service: string): TestContainer =>
    containerNamed(`${project}-${service}-1`, engine === "docker" ? host : undefined);
  return { directory, project, run, container, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}
