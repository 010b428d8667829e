import { runTool, tryTool } from "../programs.ts";

export const CAN_MOUNT: boolean = Deno.build.os === "linux" && Deno.uid() === 0;

/** Mounts a small disk, on which everybody may write. */
export async function mountDisk(sizeMb: number): Promise<AsyncDisposable & { readonly path: string }> {
  const path = await Deno.makeTempDir({ prefix: "pgraft-disk-" });
  await runTool(["mount", "-t", "tmpfs", "-o", `size=${sizeMb}m`, "tmpfs", path]);
  return {
    path,
    async [Symbol.asyncDispose](): Promise<void> {
      await tryTool(["umount", path]);
      await Deno.remove(path);
    },
  };
}

/** Writes into a file until there is no space. */
export async function fillDisk(path: string): Promise<void> {
  using file = await Deno.open(path, { write: true, create: true, append: true });
  for (const size of [1 << 20, 4096]) {
    try {
      while (true) await file.write(new Uint8Array(size));
    } catch (error) {
      if (!/no space/i.test(String(error))) throw error;
    }
  }
}
