// Reads files and directories from drag and drop, or from a file picker.

/** The number of entries read between renders. */
const AT_ONCE = 40;

/**
 * Call `take` with lists of `{path, file}` until it has all files of a drop, and return their number.
 * Call this while the event is handled: the browser forgets the drop afterwards.
 */
export async function readDrop(transfer, take) {
  const entries = [...transfer.items].map(item => item.webkitGetAsEntry()).filter(Boolean);
  let found = 0;
  while (entries.length) {
    const files = [];
    const some = entries.splice(0, AT_ONCE);
    for (const inside of await Promise.all(some.map(entry => open(entry, files)))) {
      for (const entry of inside) entries.push(entry);
    }
    take(files);
    found += files.length;
  }
  return found;
}

/** Add a file to `files`, or return what is in a folder. A file or folder that cannot be read is null. */
async function open(entry, files) {
  if (entry.isFile) {
    const file = await new Promise(done => entry.file(done, () => done(null)));
    files.push({path: entry.fullPath.slice(1), file});
    return [];
  }
  const reader = entry.createReader();
  const inside = [];
  // A reader returns about 100 entries each time, and none at the end.
  for (let some = [1]; some.length; inside.push(...some)) {
    some = await new Promise(done => reader.readEntries(done, () => done(null)));
    if (!some) {
      files.push({path: `${entry.fullPath.slice(1)}/`, file: null});
      break;
    }
  }
  return inside;
}

/** Return the files that were chosen in an `<input type="file">`, as a list of `{path, file}`. */
export function chosenFiles(input) {
  return [...input.files].map(file => ({path: file.webkitRelativePath || file.name, file}));
}
