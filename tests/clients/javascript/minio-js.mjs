// The MinIO SDK for JavaScript. `client` comes from `dynamo connect`.

import { buffer } from "node:stream/consumers";
import { readFile } from "node:fs/promises";
import { CopyDestinationOptions, CopySourceOptions } from "minio";

export function fileClient(client, Bucket) {
  return {
    upload: (path, key) => client.fPutObject(Bucket, key, path),
    put: async (path, key) => client.putObject(Bucket, key, await readFile(path)),
    download: async (key) => buffer(await client.getObject(Bucket, key)),
    readRange: async (key, start, stop) =>
      buffer(await client.getPartialObject(Bucket, key, start, stop - start)),
    names: async (prefix) => {
      const found = [];
      for await (const each of client.listObjectsV2(Bucket, prefix, true)) found.push(each.name);
      return found;
    },
    copy: (source, key) =>
      client.copyObject(
        new CopySourceOptions({ Bucket, Object: source }),
        new CopyDestinationOptions({ Bucket, Object: key }),
      ),
    link: (key) => client.presignedGetObject(Bucket, key, 300),
    uploadLink: (key) => client.presignedPutObject(Bucket, key, 300),
    remove: async (keys) => {
      const faults = (await client.removeObjects(Bucket, keys)).filter((told) => told?.Error);
      if (faults.length) throw new Error(JSON.stringify(faults));
    },
  };
}
