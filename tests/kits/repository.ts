import { join } from "node:path";

export const REPOSITORY_ROOT: string = join(import.meta.dirname ?? ".", "../..");
