import { EntitySchema, LockMode, MikroORM } from '@mikro-orm/postgresql';
import { scenario } from '../scenario.mjs';

const Book = new EntitySchema({
  name: 'Book',
  tableName: 'books_mikro-orm',
  properties: {
    id: { type: 'number', primary: true },
    title: { type: 'text', unique: true },
    price: { type: 'number', default: 0 },
  },
});

await scenario(async clientUrl => {
  const orm = await MikroORM.init({
    entities: [Book],
    clientUrl,
    pool: { min: 0, max: 8 },
    allowGlobalContext: false,
  });
  const session = () => orm.em.fork();
  return {
    migrate: () => orm.schema.create(),
    add: async title => {
      const em = session();
      const book = em.create('Book', { title, price: 0 });
      await em.flush();
      return book.id;
    },
    titles: async () => (await session().findAll('Book', { orderBy: { id: 'asc' } })).map(book => book.title),
    raise: (id, by) =>
      session().transactional(async em => {
        const book = await em.findOneOrFail('Book', { id }, { lockMode: LockMode.PESSIMISTIC_WRITE });
        // A nested transaction uses a savepoint.
        await em.transactional(async inner => {
          (await inner.findOneOrFail('Book', { id })).price += by;
        });
        await em.refresh(book);
        return book.price;
      }),
    failing: title =>
      session().transactional(async em => {
        em.create('Book', { title, price: 0 });
        await em.flush();
        throw new Error('changed my mind');
      }),
    stream: async () => {
      const all = [];
      for await (const book of session().stream('Book', { orderBy: { id: 'asc' } })) all.push(book.title);
      return all;
    },
    close: () => orm.close(),
  };
});
