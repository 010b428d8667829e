import { assertEquals, assertRejects } from "@std/assert";
import { decodeDataFrames } from "../../pg/instance/mod.ts";
import { upgradeFrames, type UpgradeMessage } from "../../pg/upgrade/stream.ts";
import { withInstances } from "../kits/pg/instance/instance_kit.ts";

Deno.test("the transfer of an upgraded directory fails if the primary swaps it before the last frame (R44)", () =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.primary("a");
    await instance.stop("fast");
    // No file is hard-linked, so the directory can serve as both the old and the new one.
    const chunks = await Array.fromAsync(upgradeFrames(dataDir, dataDir));
    const frames = await Array.fromAsync(decodeDataFrames<UpgradeMessage>(ReadableStream.from(chunks)));
    assertEquals(frames.at(-1)?.header.type, "end");

    const swappedDir = `${dataDir}-swapped`;
    // Swap after the first chunk, and before each of the last two.
    for (const chunksBeforeSwap of [1, chunks.length - 2, chunks.length - 1]) {
      const transfer = upgradeFrames(dataDir, dataDir);
      for (let sent = 0; sent < chunksBeforeSwap; sent++) await transfer.next();
      await Deno.rename(dataDir, swappedDir);
      await assertRejects(() => Array.fromAsync(transfer));
      await Deno.rename(swappedDir, dataDir);
    }
  }));
