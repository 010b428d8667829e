/**
 * The storage drivers of backup repositories. Each implements `ObjectStore`, and knows nothing about the contents of
 * the objects.
 *
 * Start with `directory.ts`, the simplest driver. `s3.ts` and `rclone.ts` are loaded on demand. `object_names.ts` has
 * the limits that apply to all three.
 *
 * May import: base, pg, raft, server/platform.
 *
 * @module
 */
