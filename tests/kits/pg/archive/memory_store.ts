import type { Bytes, ObjectStore } from "../../../../pg/backup/archive/mod.ts";

/** An object store in memory. */
export function createMemoryStore(): ObjectStore {
  const folders = new Map<string, Map<string, Bytes>>();
  function locate(key: string): [Map<string, Bytes>, string] {
    const at = key.lastIndexOf("/") + 1;
    const objects = folders.get(key.slice(0, at)) ?? new Map<string, Bytes>();
    folders.set(key.slice(0, at), objects);
    return [objects, key.slice(at)];
  }
  return {
    create(key, bytes): Promise<"created" | "exists"> {
      const [objects, name] = locate(key);
      if (objects.has(name)) return Promise.resolve("exists");
      objects.set(name, bytes);
      return Promise.resolve("created");
    },
    read(key): Promise<Bytes | null> {
      const [objects, name] = locate(key);
      return Promise.resolve(objects.get(name) ?? null);
    },
    list: (folder) => Promise.resolve([...folders.get(`${folder}/`)?.keys() ?? []].sort()),
    remove(key): Promise<void> {
      const [objects, name] = locate(key);
      objects.delete(name);
      return Promise.resolve();
    },
  };
}
