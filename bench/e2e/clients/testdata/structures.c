// Usage: structures PORT USER <PASSWORD
//
// Prints a line for each message in INBOX as libetpan reads it: whether its envelope has a
// subject, and its tree of parts. libraries_test.go describes the format.
#include <libetpan/libetpan.h>
#include <stdio.h>
#include <stdlib.h>

static void check_result(const char *step, int result) {
	if (result > MAILIMAP_NO_ERROR_NON_AUTHENTICATED) {
		fprintf(stderr, "%s: libetpan's error %d\n", step, result);
		exit(1);
	}
}

static void print_part(struct mailimap_body *body) {
	if (body->bd_type == MAILIMAP_BODY_MPART) {
		printf("(");
		for (clistiter *i = clist_begin(body->bd_data.bd_body_mpart->bd_list); i; i = clist_next(i)) {
			print_part(clist_content(i));
		}
		printf(")");
		return;
	}
	struct mailimap_body_type_1part *part = body->bd_data.bd_body_1part;
	switch (part->bd_type) {
	case MAILIMAP_BODY_TYPE_1PART_MSG:
		printf("[");
		print_part(part->bd_data.bd_type_msg->bd_body);
		printf("]");
		break;
	case MAILIMAP_BODY_TYPE_1PART_TEXT:
		printf("%u;", part->bd_data.bd_type_text->bd_fields->bd_size);
		break;
	default:
		printf("%u;", part->bd_data.bd_type_basic->bd_fields->bd_size);
	}
}

static void print_message(struct mailimap_msg_att *message) {
	for (clistiter *i = clist_begin(message->att_list); i; i = clist_next(i)) {
		struct mailimap_msg_att_item *item = clist_content(i);
		if (item->att_type != MAILIMAP_MSG_ATT_ITEM_STATIC) {
			continue;
		}
		struct mailimap_msg_att_static *value = item->att_data.att_static;
		if (value->att_type == MAILIMAP_MSG_ATT_ENVELOPE) {
			const char *subject = value->att_data.att_env->env_subject;
			printf("%s ", subject && *subject ? "true" : "false");
		} else if (value->att_type == MAILIMAP_MSG_ATT_BODYSTRUCTURE) {
			print_part(value->att_data.att_bodystructure);
		}
	}
	printf("\n");
}

int main(int argc, char **argv) {
	char password[100];
	if (argc != 3 || scanf("%99s", password) != 1) {
		return 64;
	}
	mailimap *session = mailimap_new(0, NULL);
	check_result("connect", mailimap_ssl_connect(session, "127.0.0.1", atoi(argv[1])));
	check_result("LOGIN", mailimap_login(session, argv[2], password));
	check_result("EXAMINE", mailimap_examine(session, "INBOX"));

	struct mailimap_fetch_type *items = mailimap_fetch_type_new_fetch_att_list_empty();
	mailimap_fetch_type_new_fetch_att_list_add(items, mailimap_fetch_att_new_envelope());
	mailimap_fetch_type_new_fetch_att_list_add(items, mailimap_fetch_att_new_bodystructure());
	clist *messages;
	check_result("FETCH", mailimap_fetch(session, mailimap_set_new_interval(1, 0), items, &messages));
	for (clistiter *i = clist_begin(messages); i; i = clist_next(i)) {
		print_message(clist_content(i));
	}
	return 0;
}
