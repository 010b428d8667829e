/**
 * In a major upgrade, `upgradeFrames()` streams the primary's upgraded directory to a standby. If the
 * primary swaps its directories meanwhile, the standby must not take the transfer for complete.
 *
 * Rule R44 in docs/internals/rules.md: each member builds its new directory beside the old one, and swaps them only
 * once the upgrade is committed.
 *
 * @module
 */
import { assertEquals, assertRejects } from "@std/assert";
import { decodeDataFrames } from "../../pg/instance/mod.ts";
import { upgradeFrames, type UpgradeMessage } from "../../pg/upgrade/stream.ts";
import { withInstances } from "../kits/pg/instance/instance_kit.ts";

Deno.test("upgradeFrames()", (t) =>
  withInstances(async (kit) => {
    const { instance, dataDir } = await kit.primary("a");
    await instance.stop("fast");
    // No file is hard-linked, so the directory can serve as both the old and the new one.
    const startTransfer = () => upgradeFrames(dataDir, dataDir);
    const chunks = await Array.fromAsync(startTransfer());

    await t.step("completes an undisturbed transfer with an end frame", async () => {
      const frames = await Array.fromAsync(decodeDataFrames<UpgradeMessage>(ReadableStream.from(chunks)));

      assertEquals(frames.at(-1)?.header.type, "end");
    });

    const swaps = [
      { moment: "after the first chunk", chunksSent: 1 },
      { moment: "before the last two chunks", chunksSent: chunks.length - 2 },
      { moment: "before the last chunk", chunksSent: chunks.length - 1 },
    ];
    for (const { moment, chunksSent } of swaps) {
      await t.step(`fails if the directory is swapped ${moment}`, async () => {
        const transfer = startTransfer();
        for (let sent = 0; sent < chunksSent; sent++) await transfer.next();

        await Deno.rename(dataDir, `${dataDir}-swapped`);
        try {
          await assertRejects(() => Array.fromAsync(transfer));
        } finally {
          await Deno.rename(`${dataDir}-swapped`, dataDir);
        }
      });
    }
  }));
