// tests/cluster/backup/rclone_test.ts uses a real rclone.
import { assertEquals } from "@std/assert";
import { rcloneReason } from "./rclone.ts";

Deno.test("rcloneReason() strips secrets, and details that differ between attempts", () => {
  for (
    const [text, expected] of [
      ['Get "https://a.example/b?sig=secret": EOF', 'Get "https://a.example/b": EOF'],
      ["https://me:secret@a.example/b", "https://a.example/b"],
      ["refused\nRequestId: 1", "refused"],
      ["read tcp 127.0.0.1:50123->127.0.0.1:22: reset", "read tcp 127.0.0.1:22: reset"],
      [`open .drafts/1800000000000-${crypto.randomUUID()}: full`, "open .drafts/: full"],
      ["2027/01/31 02:00:00 Failed to start", "Failed to start"],
    ] as const
  ) {
    assertEquals(rcloneReason(text), expected);
  }
});
