import type { ClusterNode } from "./cluster.ts";

/** The exit code and the output of a command. */
export interface RecoverOutput {
  readonly code: number;
  readonly text: string;
}

/** Runs a command such as `stop --postgres` with a node's configuration. */
export type LocalCommand = (line: string, input?: string) => Promise<RecoverOutput>;

/**
 * Returns a function that runs commands with the configuration that a node runs with now.
 *
 * @param node A running node.
 */
export async function localCommandOf(node: ClusterNode): Promise<LocalCommand> {
  const serve = await Deno.readTextFile(`/proc/${node.process().pid}/cmdline`);
  const [program = "", ...words] = serve.split("\0").slice(0, -1);
  return async (line, input = "") => {
    const child = new Deno.Command(program, {
      args: words.flatMap((word) => word === "serve" ? line.split(" ") : word),
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    await new Blob([input]).stream().pipeTo(child.stdin);
    const { code, stdout, stderr } = await child.output();
    const decoder = new TextDecoder();
    return { code, text: `${decoder.decode(stderr)}${decoder.decode(stdout)}` };
  };
}

export async function secretOf(member: ClusterNode): Promise<string> {
  return (await member.client.read<{ secret: string }>("/v1/secret")).secret;
}

/** Writes the cluster's current secret to a node's `secret_file`, as docs/operate/security.md describes. */
export async function handOutSecret(member: ClusterNode, to = member): Promise<void> {
  await Deno.writeTextFile(to.secretFile, await secretOf(member));
}
