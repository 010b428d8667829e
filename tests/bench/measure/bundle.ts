import { join } from "node:path";
import { buildBundle } from "../../../deploy/packaging/bundle.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";

/** Returns the words of `--command`, or else builds the shipped bundle in a folder that the stack removes. */
export async function commandOrBundle(command: string | undefined, stack: AsyncDisposableStack): Promise<string[]> {
  if (command !== undefined) return command.split(" ");
  const { path } = stack.use(await stagingFolder());
  await buildBundle(path);
  return [join(path, "pgraft")];
}
