import { VERSION } from "../../cli/mod.ts";
import { printBuilt, runBuildTool } from "./tools.ts";

/** Runs a program that was just built, and throws unless it is this version of pgraft. */
export async function requireVersion(what: string, program: string): Promise<void> {
  const output = await runBuildTool(program, ["--version"]);
  if (!output.startsWith(`pgraft ${VERSION} `)) {
    throw new Error(`${what} is not pgraft ${VERSION}: ${program} --version printed ${JSON.stringify(output)}`);
  }
  await printBuilt(`${what} runs: ${output.trim()}`);
}
