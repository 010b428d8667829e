import { existsSync } from "node:fs";
import { join } from "node:path";

/** The limit for one command. Building an image takes longest. */
const COMMAND_TIMEOUT_MS = 20 * 60_000;

/** The variables with which every call of Podman runs. */
export const ENGINE_ENVIRONMENT: Readonly<Record<string, string>> = {
  CONTAINERS_CONF: join(import.meta.dirname ?? ".", "containers.conf"),
  // The OCI format has no HEALTHCHECK.
  BUILDAH_FORMAT: "docker",
  // Lookups of a killed container's name must not leave the machine.
  AARDVARK_NO_PROXY: "1",
};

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
  const folders = (Deno.env.get("PATH") ?? "").split(":");
  const lacks = ["podman", "runc", "mmdebstrap", ...programs].filter((name) =>
    !folders.some((folder) => existsSync(join(folder, name)))
  );
  if (Deno.uid() !== 0) lacks.push("root");
  const ignore = lacks.length > 0;
  const name = ignore ? `${title} (needs ${lacks.join(", ")})` : title;
  Deno.test({ name, ignore, fn });
}

/** How a program ended. */
export interface ToolResult {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Where and with which further variables a program runs. */
export type ToolOptions = Pick<Deno.CommandOptions, "cwd" | "env">;

/** Runs a program that may fail. */
export async function tryTool(
  [program = "", ...args]: readonly string[],
  options: ToolOptions = {},
): Promise<ToolResult> {
  const { code, stdout, stderr } = await new Deno.Command(program, {
    ...options,
    args,
    env: { ...ENGINE_ENVIRONMENT, ...options.env },
    stdin: "null",
    signal: AbortSignal.timeout(COMMAND_TIMEOUT_MS),
  }).output();
  const decoder = new TextDecoder();
  return { code, stdout: decoder.decode(stdout), stderr: decoder.decode(stderr) };
}

/** Runs a program and returns its trimmed output. Throws with all its output if it fails. */
export async function runTool(line: readonly string[], options: ToolOptions = {}): Promise<string> {
  const { code, stdout, stderr } = await tryTool(line, options);
  if (code === 0) return stdout.trim();
  throw new Error(`${line.join(" ")} exited with ${code}:\n${stdout}${stderr}`);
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
}

/** Returns the handle of an existing container. */
export function containerNamed(name: string): TestContainer {
  return {
    name,
    exec: (...line) => podman("exec", name, ...line),
    logs: async () => {
      const { stdout, stderr } = await tryTool(["podman", "logs", name]);
      return stdout + stderr;
    },
    address: () => podman("inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", name),
    [Symbol.asyncDispose]: async () => {
      await podman("rm", "--force", "--ignore", "--time=0", "--volumes", name);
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
