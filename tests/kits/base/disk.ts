import { assert } from "@std/assert";

export const CAN_MOUNT: boolean = Deno.build.os === "linux" && Deno.uid() === 0;

async function succeeds(command: string, ...args: string[]): Promise<boolean> {
  return (await new Deno.Command(command, { args, stdout: "null", stderr: "null" }).output()).success;
}

/** Mounts a small disk, on which everybody may write. */
export async function mountDisk(sizeMb: number): Promise<AsyncDisposable & { readonly path: string }> {
  const path = await Deno.makeTempDir({ prefix: "pgraft-disk-" });
  const isMounted = await succeeds("mount", "-t", "tmpfs", "-o", `size=${sizeMb}m`, "tmpfs", path);
  if (!isMounted) await Deno.remove(path);
  assert(isMounted, "root can't mount a tmpfs here");
  return {
    path,
    async [Symbol.asyncDispose](): Promise<void> {
      await succeeds("umount", path);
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
