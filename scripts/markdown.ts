// Reads links and anchors from Markdown, for the link check and the documentation site.

const withoutCodeBlocks = (markdown: string): string => markdown.replaceAll(/^ *```[\s\S]*?^ *```/gm, '');

/** Returns a heading's anchor, as GitHub makes it. */
export function slugify(heading: string): string {
  return heading
    .toLowerCase()
    .replaceAll(/[^\p{L}\p{N}_ -]/gu, '')
    .replaceAll(' ', '-');
}

export function findAnchors(markdown: string): string[] {
  return [...withoutCodeBlocks(markdown).matchAll(/^#+ (.+)/gm)].map(([, heading = '']) => slugify(heading));
}

/** Returns the links and the images. */
export function findLinks(markdown: string): { text: string; target: string }[] {
  return [...withoutCodeBlocks(markdown).matchAll(/\[([^\]]*)\]\(([^)\s]+)\)/g)].map(([, text = '', target = '']) => ({
    text,
    target,
  }));
}
