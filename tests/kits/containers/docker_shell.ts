import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { until } from "../nodes/mod.ts";
import { runTool } from "../programs.ts";
import { REPOSITORY_ROOT } from "../repository.ts";
import { uniqueEngineName } from "./engine.ts";
import { TEST_IMAGE } from "./pgraft_image.ts";

const DOCKER = `#!/bin/sh
[ "$1" = compose ] || exec podman "$@"
shift
exec docker-compose "$@"
`;

/** A shell in which `docker` is Podman, and `docker compose` is Docker's own program. */
export interface DockerShell extends AsyncDisposable {
  /** Its working directory, with copies of the compose files. */
  readonly directory: string;
  /** The compose project's name. */
  readonly project: string;
  /** Runs a script and returns its trimmed output. Throws if a command fails. */
  run(script: string): Promise<string>;
}

/**
 * Starts Podman's Docker API. Disposal removes the compose project and ends the API.
 *
 * @param variables Further variables for the shell.
 */
export async function openDockerShell(variables: Readonly<Record<string, string>>): Promise<DockerShell> {
  await using stack = new AsyncDisposableStack();
  // Not in TMPDIR, which may be mounted with noexec.
  const directory = await Deno.makeTempDir({ dir: "/tmp", prefix: "pgraft-compose-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  await Deno.writeTextFile(join(directory, "docker"), DOCKER, { mode: 0o755 });
  for (const name of ["compose.yaml", "compose.single.yaml"]) {
    await Deno.copyFile(join(REPOSITORY_ROOT, name), join(directory, name));
  }
  const socket = join(directory, "engine.sock");
  stack.use(new Deno.Command("podman", {
    args: ["system", "service", "--time=0", `unix://${socket}`],
    stdout: "null",
    stderr: "null",
  }).spawn());
  await until(async () => await pathExists(socket) || null, { what: "the engine's API listens" });
  const project = uniqueEngineName();
  const env = {
    PATH: `${directory}:${Deno.env.get("PATH")}`,
    DOCKER_HOST: `unix://${socket}`,
    DOCKER_CONFIG: directory,
    COMPOSE_PROJECT_NAME: project,
    PGRAFT_IMAGE: TEST_IMAGE,
    ...variables,
  };
  const run = (script: string): Promise<string> => runTool(["bash", "-ec", script], { cwd: directory, env });
  stack.defer(async () => {
    await run("POSTGRES_PASSWORD=- PGRAFT_SECRET=- docker compose down --volumes --timeout 0");
  });
  const owned = stack.move();
  return { directory, project, run, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}
