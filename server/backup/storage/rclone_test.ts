// `rcloneReason()` turns an error of rclone into the text that pgraft shows. That text must have no secrets, and must
// be the same for repeated failures. tests/cluster/backup/rclone_test.ts uses a real rclone.

import { assertEquals } from "@std/assert";
import { rcloneReason } from "./rclone.ts";

Deno.test("rcloneReason() strips the query of a URL", () => {
  assertEquals(rcloneReason('Get "https://a.example/b?sig=secret": EOF'), 'Get "https://a.example/b": EOF');
});

Deno.test("rcloneReason() strips the credentials of a URL", () => {
  assertEquals(rcloneReason("https://me:secret@a.example/b"), "https://a.example/b");
});

Deno.test("rcloneReason() keeps only the first line", () => {
  assertEquals(rcloneReason("refused\nRequestId: 1"), "refused");
});

Deno.test("rcloneReason() strips the local address of a connection", () => {
  assertEquals(rcloneReason("read tcp 127.0.0.1:50123->127.0.0.1:22: reset"), "read tcp 127.0.0.1:22: reset");
});

Deno.test("rcloneReason() strips the random name of a temporary file", () => {
  assertEquals(rcloneReason(`open .drafts/1800000000000-${crypto.randomUUID()}: full`), "open .drafts/: full");
});

Deno.test("rcloneReason() strips a timestamp", () => {
  assertEquals(rcloneReason("2027/01/31 02:00:00 Failed to start"), "Failed to start");
});
