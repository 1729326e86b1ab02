// The AWS SDK for JavaScript. `client` comes from `dynamo connect`.

import { createReadStream } from "node:fs";
import { readFile } from "node:fs/promises";
import {
  CopyObjectCommand,
  DeleteObjectsCommand,
  GetObjectCommand,
  PutObjectCommand,
  paginateListObjectsV2,
} from "@aws-sdk/client-s3";
import { Upload } from "@aws-sdk/lib-storage";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";

export function fileClient(client, Bucket) {
  const read = async (Key, Range) => {
    const answer = await client.send(new GetObjectCommand({ Bucket, Key, Range }));
    return Buffer.from(await answer.Body.transformToByteArray());
  };
  return {
    upload: async (path, Key) => {
      const upload = new Upload({ client, params: { Bucket, Key, Body: createReadStream(path) } });
      await upload.done();
    },
    put: async (path, Key) => {
      await client.send(new PutObjectCommand({ Bucket, Key, Body: await readFile(path) }));
    },
    download: (Key) => read(Key),
    readRange: (Key, start, stop) => read(Key, `bytes=${start}-${stop - 1}`),
    names: async (Prefix) => {
      const found = [];
      for await (const page of paginateListObjectsV2({ client, pageSize: 2 }, { Bucket, Prefix })) {
        found.push(...(page.Contents ?? []).map((each) => each.Key));
      }
      return found;
    },
    copy: async (source, Key) => {
      const CopySource = `${Bucket}/${encodeURIComponent(source)}`;
      await client.send(new CopyObjectCommand({ Bucket, Key, CopySource }));
    },
    link: (Key) => getSignedUrl(client, new GetObjectCommand({ Bucket, Key })),
    uploadLink: (Key) => getSignedUrl(client, new PutObjectCommand({ Bucket, Key })),
    remove: async (keys) => {
      const Objects = keys.map((Key) => ({ Key }));
      const told = await client.send(new DeleteObjectsCommand({ Bucket, Delete: { Objects } }));
      if (told.Errors?.length) throw new Error(JSON.stringify(told.Errors));
    },
  };
}
