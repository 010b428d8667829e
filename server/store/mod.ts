/**
 * The kinds of backup targets: a directory, an S3 bucket and a program.
 *
 * @module
 */
export { createDirectoryStore } from "./directory.ts";
export { createProgramStore } from "./program.ts";
export { createS3Store } from "./s3.ts";
export { parseS3Credentials, type S3Credentials } from "./s3_credentials.ts";
export type { S3StoreOptions } from "./s3_request.ts";
export { MAX_TRANSFER_BYTES } from "./transfer.ts";
