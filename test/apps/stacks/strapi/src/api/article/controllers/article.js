// Strapi's default controller for articles.

module.exports = require('@strapi/strapi').factories.createCoreController('api::article.article');
