/** Runs a function in a temporary directory, which is removed afterwards. */
export async function withTempDirectory<T>(run: (path: string) => Promise<T>): Promise<T> {
  const path = await Deno.makeTempDir({ prefix: "pgraft-test-" });
  try {
    return await run(path);
  } finally {
    await Deno.remove(path, { recursive: true });
  }
}
