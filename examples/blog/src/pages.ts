// The blog's HTML pages and Atom feed.

import { html } from 'hono/html';
import type { Comment, Post, PostSummary } from './blog.ts';

type Html = ReturnType<typeof html>;

function page(title: string, content: Html): Html {
  return html`<!doctype html>
    <html lang="en">
      <head>
        <meta charset="utf-8" />
        <meta name="viewport" content="width=device-width" />
        <title>${title} · Letters</title>
        <link rel="stylesheet" href="/letters.css" />
        <link rel="alternate" type="application/atom+xml" href="/feed" />
      </head>
      <body>
        <header class="masthead">
          <a class="name" href="/">Letters</a>
          <form action="/search"><input name="q" placeholder="Search" aria-label="Search" /></form>
          <a href="/feed">Feed</a> <a class="write" href="/write">Write</a>
        </header>
        <main>${content}</main>
      </body>
    </html>`;
}

/** A cover picture of a sun over hills, with colours derived from the post's ID. */
const cover = (id: number): Html =>
  html`<span class="cover" style="--hue:${(id * 47) % 360};--x:${18 + ((id * 29) % 64)}%"></span>`;

const byline = ({ author, published_at }: PostSummary): Html => {
  const day = published_at.toLocaleDateString('en-GB', { day: 'numeric', month: 'long', year: 'numeric' });
  return html`<span class="by"><a href="/authors/${encodeURIComponent(author)}">${author}</a> · ${day}</span>`;
};

const card = (post: PostSummary): Html =>
  html`<article><a href="/posts/${post.id}">${cover(post.id)}<h2>${post.title}</h2></a>${byline(post)}</article>`;

/** The front page: the newest post in large, and the others below it. */
export const frontPage = ([first, ...others]: readonly PostSummary[]): Html =>
  page(
    'Newest',
    html`${
      first &&
      html`<article class="lead">
        <a href="/posts/${first.id}" aria-label="${first.title}">${cover(first.id)}</a>
        <div><h2><a href="/posts/${first.id}">${first.title}</a></h2><p>${first.excerpt}…</p>${byline(first)}</div>
      </article>`
    }
      <div class="letters">${others.map(card)}</div>`,
  );

export const listPage = (title: string, posts: readonly PostSummary[]): Html =>
  page(title, html`<h1 class="heading">${title}</h1><div class="letters">${posts.map(card)}</div>`);

export const postPage = (post: Post, comments: readonly Comment[]): Html =>
  page(
    post.title,
    html`<article class="letter">${cover(post.id)}<h1>${post.title}</h1>${byline(post)}<div class="text">${post.body}</div></article>
      <section class="comments">
        <h2>${comments.length === 1 ? '1 reply' : `${comments.length} replies`}</h2>
        ${comments.map(({ id, author, body }) => html`<p id="c${id}"><b>${author}</b>${body}</p>`)}
        <form class="stack" method="post" action="/posts/${post.id}/comments">
          <input name="author" placeholder="Your name" aria-label="Your name" required />
          <textarea name="body" rows="3" placeholder="Write a reply" aria-label="Reply" required></textarea><button>Reply</button>
        </form>
      </section>`,
  );

export const writePage = (): Html =>
  page(
    'Write',
    html`<form class="stack" method="post" action="/posts">
      <input class="title" name="title" placeholder="Title" aria-label="Title" required />
      <input name="author" placeholder="Your name" aria-label="Your name" required />
      <textarea name="body" rows="14" placeholder="Dear reader," aria-label="Letter" required></textarea><button>Publish</button>
    </form>`,
  );

export const missingPage = (): Html => page('Not found', html`<h1 class="heading">There is nothing here.</h1>`);

const ENTITIES: Readonly<Record<string, string>> = { '&': '&amp;', '<': '&lt;', '>': '&gt;' };
const escapeXml = (text: string): string => text.replace(/[&<>]/g, letter => ENTITIES[letter] ?? letter);

export function atomFeed(posts: readonly PostSummary[]): string {
  const entries = posts.map(
    ({ id, author, title, published_at }) =>
      `<entry><id>urn:letters:${id}</id><title>${escapeXml(title)}</title><author><name>${escapeXml(author)}</name></author>` +
      `<link href="/posts/${id}"/><updated>${published_at.toISOString()}</updated></entry>`,
  );
  const updated = (posts[0]?.published_at ?? new Date(0)).toISOString();
  return `<?xml version="1.0"?><feed xmlns="http://www.w3.org/2005/Atom"><id>urn:letters</id><title>Letters</title><updated>${updated}</updated>${entries.join('')}</feed>`;
}
