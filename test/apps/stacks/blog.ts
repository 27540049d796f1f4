// The HTTP interface of the small blog that is written here for each stack that is only a library.

import type { HttpClient } from '../http-client.ts';
import type { Application } from '../stack.ts';

export async function openBlog(http: HttpClient): Promise<Application> {
  return {
    create: ({ title, text }) => http.postForm('/create', { title, text }),
    update: ({ id, text }) => http.postForm('/update', { id, text }),
    show: ({ id }) => http.get(`/show?id=${id}`),
    list: ({ title }) => http.get(`/list?title=${title}`),
  };
}
