// The blog of ../blog.ts. /list runs in a read-only transaction, and the other requests in a default one.

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Executors;
import org.springframework.core.io.FileSystemResource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import org.springframework.transaction.support.TransactionTemplate;

public class Blog {
  static final HikariDataSource pool = new HikariDataSource();
  static final JdbcTemplate jdbc = new JdbcTemplate(pool);
  static final DataSourceTransactionManager transactions = new DataSourceTransactionManager(pool);

  public static void main(String[] args) throws IOException {
    var env = System.getenv();
    pool.setJdbcUrl("jdbc:postgresql://" + env.get("PGHOST") + ":" + env.get("PGPORT") + "/" + env.get("PGDATABASE"));
    pool.setUsername(env.get("PGUSER"));
    pool.setPassword(env.get("PGPASSWORD"));
    if (args[0].equals("migrate")) {
      new ResourceDatabasePopulator(new FileSystemResource("schema.sql")).execute(pool);
      return;
    }
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(env.get("PORT"))), 0);
    server.setExecutor(Executors.newFixedThreadPool(4));
    server.createContext("/", Blog::handle);
    server.start();
  }

  static void handle(HttpExchange exchange) throws IOException {
    var uri = exchange.getRequestURI();
    var form = uri.getQuery() != null ? uri.getQuery() : new String(exchange.getRequestBody().readAllBytes());
    var fields = new HashMap<String, String>();
    for (var field : form.split("&"))
      fields.put(field.split("=")[0], URLDecoder.decode(field.split("=")[1], StandardCharsets.UTF_8));
    var transaction = new TransactionTemplate(transactions);
    transaction.setReadOnly(uri.getPath().equals("/list"));
    String body;
    try {
      body = transaction.execute(status -> respond(uri.getPath(), fields));
      exchange.sendResponseHeaders(200, 0);
    } catch (RuntimeException error) {
      body = error.toString();
      exchange.sendResponseHeaders(500, 0);
    }
    exchange.getResponseBody().write(body.getBytes());
    exchange.close();
  }

  static String respond(String path, Map<String, String> fields) {
    if (path.equals("/list")) {
      var page = "select title from articles where title >= ? order by title limit 10";
      var total = jdbc.queryForObject("select count(*) from articles", Long.class);
      return jdbc.queryForList(page, String.class, fields.get("title")) + " of " + total;
    }
    if (path.equals("/create")) {
      var insert = "insert into articles (title, text) values (?, ?) returning id";
      return jdbc.queryForObject(insert, String.class, fields.get("title"), fields.get("text"));
    }
    int id = Integer.parseInt(fields.get("id"));
    var text = jdbc.queryForObject("select text from articles where id = ?", String.class, id);
    if (path.equals("/update")) {
      jdbc.update("insert into revisions (article_id, text) values (?, ?)", id, text);
      jdbc.update("update articles set text = ? where id = ?", fields.get("text"), id);
      return "";
    }
    var revisions = jdbc.queryForObject("select count(*) from revisions where article_id = ?", Long.class, id);
    return text + ", after " + revisions + " revisions";
  }
}
