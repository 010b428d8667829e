import { join } from "node:path";
import { hasProgram, runTool, tryTool } from "../programs.ts";

// Scripts call Podman too, so every child process gets these variables.
Deno.env.set("CONTAINERS_CONF", join(import.meta.dirname ?? ".", "containers.conf"));
// The OCI format has no HEALTHCHECK.
Deno.env.set("BUILDAH_FORMAT", "docker");
// Lookups of a killed container's name must not leave the machine.
Deno.env.set("AARDVARK_NO_PROXY", "1");

/**
 * Defines a test that needs containers. If the machine cannot run it, it is skipped and its title says why.
 *
 * @param programs The programs that it needs besides the engine.
 */
export function containerTest(
  title: string,
  programs: readonly string[],
  fn: (t: Deno.TestContext) => Promise<void>,
): void {
  const lacks = ["podman", "runc", "mmdebstrap", ...programs].filter((name) => !hasProgram(name));
  if (Deno.uid() !== 0) lacks.push("root");
  const ignore = lacks.length > 0;
  const name = ignore ? `${title} (needs ${lacks.join(", ")})` : title;
  Deno.test({ name, ignore, fn });
}

/** Runs Podman and returns its trimmed output. Throws if it fails. */
export function podman(...args: readonly string[]): Promise<string> {
  return runTool(["podman", ...args]);
}

/** Returns a name that no other test uses for a container, volume or network. */
export function uniqueEngineName(): string {
  return `pgraft-test-${crypto.randomUUID().slice(0, 8)}`;
}

/** A container. Disposal removes it. */
export interface TestContainer extends AsyncDisposable {
  readonly name: string;
  /** Runs a program in it and returns its trimmed output. Throws if it fails. */
  exec(...line: readonly string[]): Promise<string>;
  /** What it has printed. */
  logs(): Promise<string>;
  /** Its IP address. */
  address(): Promise<string>;
  /** Whether it passes the image's health check. */
  isHealthy(): Promise<boolean>;
}

/** Returns the handle of an existing container. `dockerHost` is the socket of its engine, if that is not Podman. */
export function containerNamed(name: string, dockerHost?: string): TestContainer {
  const engine = dockerHost ? ["docker", "--host", dockerHost] : ["podman"];
  const run = (...args: readonly string[]): Promise<string> => runTool([...engine, ...args]);
  return {
    name,
    exec: (...line) => run("exec", name, ...line),
    logs: async () => {
      const { stdout, stderr } = await tryTool([...engine, "logs", name]);
      return stdout + stderr;
    },
    address: () => run("inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", name),
    // Without systemd, Podman runs health checks only on request.
    isHealthy: async () =>
      dockerHost
        ? await run("inspect", "--format={{.State.Health.Status}}", name) === "healthy"
        : (await tryTool([...engine, "healthcheck", "run", name])).code === 0,
    [Symbol.asyncDispose]: async () => {
      await run("rm", "--force", "--volumes", ...dockerHost ? [] : ["--ignore", "--time=0"], name);
    },
  };
}

/**
 * Starts a container in the background.
 *
 * @param args The arguments of `podman run`: flags, image and command.
 */
export async function startContainer(...args: readonly string[]): Promise<TestContainer> {
  await using onFailure = new AsyncDisposableStack();
  const container = onFailure.use(containerNamed(uniqueEngineName()));
  await podman("run", "--detach", "--pull=never", `--name=${container.name}`, ...args);
  onFailure.move();
  return container;
}

/** Creates a network or volume. Disposal removes it. */
export async function createEngineObject(
  kind: "network" | "volume",
  ...flags: readonly string[]
): Promise<AsyncDisposable & { readonly name: string }> {
  const name = uniqueEngineName();
  await podman(kind, "create", ...flags, name);
  return {
    name,
    [Symbol.asyncDispose]: async () => {
      await podman(kind, "rm", "--force", name);
    },
  };
}
