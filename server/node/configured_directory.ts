import { messageOf } from "../../base/mod.ts";

/**
 * Creates a configured directory, and names the setting if that fails. The system's error alone may name a path that
 * the operator never wrote.
 *
 * @param setting Such as `data_dir in [node]`.
 * @param path The value of the setting.
 * @param make Makes the directory.
 * @throws {Error} With the setting, its value and the system's reason.
 */
export async function createConfiguredDirectory(
  setting: string,
  path: string,
  make: () => Promise<unknown>,
): Promise<void> {
  try {
    await make();
  } catch (error) {
    throw new Error(
      `"${path}" can't be this node's directory (${
        messageOf(error)
      }): set ${setting} to one that its user may make or write`,
      { cause: error },
    );
  }
}
